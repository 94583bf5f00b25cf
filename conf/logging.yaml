# A logging configuration in the format of Python's logging.config, for more control than `logging.level`, `format` and
# `file` give. Use it with `logging: {config_file: conf/logging.yaml}`. The main loggers are:
# rewinddb.server, rewinddb.proxy, rewinddb.consensus, rewinddb.storage, rewinddb.wal, rewinddb.backup.
version: 1
disable_existing_loggers: false

formatters:
  text:
    (): rewinddb.server.host.log_output.TextFormatter
  json:
    (): rewinddb.server.host.log_output.JsonFormatter

handlers:
  console:
    class: logging.StreamHandler
    formatter: text
  # Ten files of 10 MB, the newest first.
  file:
    class: logging.handlers.RotatingFileHandler
    formatter: json
    filename: rewinddb.log
    maxBytes: 10_000_000
    backupCount: 10
    delay: true

loggers:
  rewinddb:
    level: INFO
    handlers: [console, file]
    propagate: false
  twisted:
    level: WARNING
    handlers: [console, file]
    propagate: false
