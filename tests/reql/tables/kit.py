"""Returns the response to a query as a driver receives it."""

from rewinddb.model.errors import ReqlError
from rewinddb.reql.context.responses import PARTIAL, DeferredResponse


def response(world, query):
    try:
        answer = world.start(query, accepts_deferred=True)
        answer = answer.answer if isinstance(answer, DeferredResponse) else answer
        items = list(answer.items)
        while answer.kind == PARTIAL:
            answer = answer.cursor.next_batch()
            items += answer.items
    except ReqlError as error:
        return type(error), error.message, error.path
    return answer.kind, items
