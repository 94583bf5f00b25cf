"""Background work of a server: queued jobs, worker processes and the system documents that record their state.

    documents                   typed system documents, and the one way to update them
    queue, table                queued jobs, and the system table through which users start and cancel them
    registry                    the queues of a server
    messages                    the requests, events, commands and results that are exchanged with a worker
    launcher, pipe              the server's and the worker's end of that exchange
    supervisor                  a long-running worker that is restarted after failures
    process_pool                further processes that share the CPU work of one worker or command
    subprocesses, fork_client   process creation, directly or through `fork_server`

Features define their own documents and messages. The entry point of workers is `app/worker.py`.
"""
