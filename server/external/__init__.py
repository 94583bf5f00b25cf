"""Query operations that reach outside the server process: `r.js` scripts and `r.http` requests."""
