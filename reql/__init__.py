"""The ReQL engine: compiles a query's term tree and runs it. All I/O goes through the interfaces in `context.env`."""
