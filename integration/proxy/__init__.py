"""Drivers, logins, TLS, the web server and the limits of connections."""
