"""Counts the records of each key with Quix Streams: BOOTSTRAP INPUT OUTPUT, with its state in the working folder."""

import sys
from typing import Any

from quixstreams import Application, State


def count(_: Any, state: State) -> int:
    seen: int = state.get("seen", 0) + 1
    state.set("seen", seen)
    return seen


bootstrap, words, counts = sys.argv[1:]
app = Application(broker_address=bootstrap, consumer_group="quix", auto_offset_reset="earliest")
app.dataframe(app.topic(words, value_deserializer="bytes")).apply(count, stateful=True).to_topic(app.topic(counts))
app.run()
