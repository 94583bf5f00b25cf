"""The web server: ReQL over HTTP, logins, the console's files, metrics and health probes."""
