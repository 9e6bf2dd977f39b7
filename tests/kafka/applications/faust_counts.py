"""Counts the records of each key with Faust: BOOTSTRAP INPUT OUTPUT. Its table is in memory."""

import sys
from typing import Any

import faust

bootstrap, words, counts = sys.argv[1:]
brokers = [f"kafka://{address}" for address in bootstrap.split(",")]
app = faust.App("faust", broker=brokers, web_enabled=False)
# A table needs as many partitions as its input.
table = app.Table("seen", default=int, partitions=3)
output = app.topic(counts, key_type=str, key_serializer="raw")


@app.agent(app.topic(words, key_type=str, key_serializer="raw", value_serializer="raw"))
async def count(stream: Any) -> None:
    async for word, _ in stream.items():
        table[word] += 1
        await output.send(key=word, value=table[word])


sys.argv[1:] = ["worker", "--loglevel", "info"]
app.main()
