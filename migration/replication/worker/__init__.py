"""A live copy of another server's tables, kept through the ordinary driver protocol.

    merge       which of two tellings of a row is newer: the rule that keeps a copy right; pure
    address     rethinkdb://user@host:port,host:port, and `reaching` connects there
    comparison  whether a copy is equal, row by row; pure
    packing     rows on their way from the child process to the server
    feeds       catalog     questions       what the child reads from the source
    pace        how fast the source is read
    throttle    how long reading rests, so that others do not notice; pure
    others      whether anybody else uses the source
    stride      where ranges of keys end
    answer      rows of the source on their way to the server
    work        the child process

One rule: the server's log is written by the server alone; the child only tells what the source says.
"""
