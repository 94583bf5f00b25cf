// Does for the JavaScript drivers what sitecustomize.py does for the Python driver. NODE_OPTIONS preloads it.
'use strict';
const fs = require('node:fs');
const Module = require('node:module');
const path = require('node:path');

// `tls` turns the CA's certificate into the driver's own options.
function withLogin(options, port, tls) {
  const file = path.join(process.env.DEPLOYED_LOGINS, String(port));
  if (!fs.existsSync(file)) return options;
  const login = JSON.parse(fs.readFileSync(file));
  const password = (options.user ?? 'admin') === 'admin' ? options.password || login.password : options.password;
  return { ...options, password, ...tls(fs.readFileSync(login.ssl.ca_certs)) };
}

const withSsl = (options) => withLogin(options, options?.port, (ca) => ({ ssl: { ca } }));

const PATCHES = {
  'rethinkdb/net.js': ({ exports }) => {
    const { connect } = exports;
    exports.connect = (options, ...rest) => connect(withSsl(options), ...rest);
  },
  'rethinkdbdash/lib/index.js': (module) => {
    const create = module.exports;
    module.exports = (options) => create(withSsl(options));
  },
  'rethinkdb-ts/lib/connection/socket.js': ({ exports }) => {
    exports.RethinkDBSocket = class extends exports.RethinkDBSocket {
      constructor(options) {
        const server = options.connectionOptions;
        super(withLogin(options, server.port, (ca) => ({ connectionOptions: { ...server, tls: true, ca } })));
      }
    };
  },
};

const { load } = Module.prototype;
Module.prototype.load = function (file) {
  load.call(this, file);
  PATCHES[file.split('node_modules/').at(-1)]?.(this);
};
