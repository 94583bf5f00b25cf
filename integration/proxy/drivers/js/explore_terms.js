// Builds the same queries with the official driver and with the console's query builder, and prints the differences.
// Reads {builder, terms, seed, count} from standard input: the builder's bundle, and the server's table of terms.
const official = require('rethinkdb');

const { builder, terms, seed, count } = JSON.parse(require('fs').readFileSync(0, 'utf8'));
const own = require(builder).makeR(terms);
const [MAKE_ARRAY, VAR, FUNC] = [2, 10, 69];
const names = new Map(terms.map(([name, number]) => [number, name]));
const optionsOf = method =>
  terms.find(([name]) => name.replaceAll('_', '') === method.toUpperCase())?.[3] ?? (method === 'js' ? ['timeout'] : []);

const isMethod = (owner, name) => typeof owner[name] === 'function' && !owner[name].build && /^[a-zI]/.test(name);
const prototype = Object.getPrototypeOf(Object.getPrototypeOf(Object.getPrototypeOf(official.row)));
const CALLS = [
  ...Object.keys(prototype).filter(name => name !== 'constructor').map(name => ['SELF', name]),
  ...Object.keys(official).filter(name => isMethod(official, name) && !/connect|_/.test(name)).map(name => ['r', name]),
];
const ARGUMENTS = [
  "'a'",
  "r.row('a')",
  "[{a: r.row('a')}]",
  "x => x('a')",
  "x => r.row('a')",
  '(x, y) => x.add(y)',
  '() => 1',
  "r.desc(r.row('a'))",
  "r.table('u').filter(r.row('a'))",
  "r.table('u').filter(x => x('a').eq(r.row('a')))",
  "r.table('u').filter(x => x('a'))",
];

/** The driver silently drops surplus arguments of these methods. The console sends them, and the server refuses them. */
const DROPS_ARGUMENTS = /\.(config|status|rebalance|getWriteHook)\((?!\))|\.reconfigure\((?![{)])/;

let state = seed;
const pick = items => items[(state = (state * 48271) % 2147483647) % items.length];
const text = ([receiver, name], args, self = "r.table('t')") =>
  `${receiver === 'r' ? 'r' : self}.${name}(${args.join(', ')})`;

/** A third argument of these can only be the options. */
const longest = ([, name]) => (/^(slice|indexCreate)$/.test(name) ? 2 : 3);

/** Each argument at each position of each method, alone and within a function that binds r.row. */
function* systematic() {
  for (const call of CALLS)
    for (let length = 0; length <= longest(call); length++) {
      const plain = Array(length).fill(call[1] === 'binary' ? "r.expr('a')" : '1');
      const lists = [plain, ...plain.flatMap((_, position) => ARGUMENTS.map(one => plain.with(position, one)))];
      for (const option of optionsOf(call[1]))
        for (const value of ['1', 'undefined', "r.row('a')"]) lists.push([...plain, `{${option}: ${value}}`]);
      for (const args of lists) yield* [text(call, args), `r.table('t').map(${text(call, args, 'r.row')})`];
    }
}

function random(depth) {
  if (!depth) return pick(ARGUMENTS);
  const argument = () => pick(['', '', 'x => ', '(x, y) => ']) + random(pick([0, depth - 1]));
  const call = pick(CALLS);
  const args = Array.from({ length: pick([0, 1, 1, 1, 2, longest(call)]) }, argument);
  return text(call, args, pick(['r.row', "r.table('t')", `r.expr(${random(depth - 1)})`]));
}

/** The driver also wraps arguments that the server never accepts as functions, so that the query can only fail. */
function cannotBeFunction(name, position, body) {
  if (Array.isArray(body) && ['FUNC', 'ASC', 'DESC'].includes(names.get(body[0]))) return true;
  return ['UNION', 'SPLIT'].includes(name) || (position === 0 && !['ASC', 'DESC', 'FUNCALL', 'MAP'].includes(name));
}

/** Numbers the variables by their nesting. */
function normalize(raw, scope = []) {
  if (raw === null || typeof raw !== 'object') return raw;
  if (!Array.isArray(raw)) return Object.fromEntries(Object.entries(raw).map(([k, v]) => [k, normalize(v, scope)]));
  const [number, args, options = {}] = raw;
  if (number === VAR) return ['VAR', scope.indexOf(args[0])];
  if (number === FUNC) return ['FUNC', args[0][1].length, normalize(args[1], [...scope, ...args[0][1]])];
  const parts = args.map((arg, position) => {
    while (Array.isArray(arg) && arg[0] === FUNC && isWrapper(arg) && cannotBeFunction(names.get(number), position, arg[1][1]))
      arg = arg[1][1];
    return normalize(arg, scope);
  });
  return [names.get(number), parts, normalize(options, scope)];
}

function isWrapper([, [[, variables], body]]) {
  const wire = JSON.stringify(body);
  return variables.length === 1 && wire.includes('[13,[]]') && !wire.includes(JSON.stringify([VAR, variables]));
}

/** The driver takes an object for an argument where it lacks an option of the server. */
const lacksOption = raw => Array.isArray(raw) && raw[1].some(arg => (arg?.constructor === Object ? raw[0] !== MAKE_ARRAY : lacksOption(arg)));

const report = { methods: CALLS.length, compared: 0, differences: [] };
for (const query of [...systematic(), ...Array.from({ length: count }, () => random(pick([1, 2, 3])))]) {
  const build = new Function('r', `return ${query}`);
  let expected, found;
  try {
    expected = build(official).build();
  } catch {
    continue; // the wrong number of arguments, which the console leaves to the server
  }
  if (lacksOption(expected) || DROPS_ARGUMENTS.test(query)) continue;
  try {
    found = JSON.stringify(normalize(build(own).raw));
  } catch (error) {
    found = error.message;
  }
  report.compared += 1;
  if (found !== JSON.stringify(normalize(expected))) report.differences.push(query);
}
console.log(JSON.stringify(report));
