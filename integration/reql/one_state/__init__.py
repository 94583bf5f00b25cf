"""Runs generated queries beside generated writers, and checks each answer against a model of the committed states.

Each write is one log entry, and adds one state to the model. An answer is right if it equals the model's in one state
from the last one that was acknowledged before the query began, to the last one that was sent before it ended.
"""
