"""A Python group member for the TypeScript tests. It leads, and returns each message to its sender."""

import os
import queue

from corewheel import Client, Message

inbox: queue.Queue[Message] = queue.Queue()
with Client(os.environ["SDK_URLS"]).group("mixed").join("python", roles=["echo"], on_message=inbox.put, ttl_ms=5000) as me, me.campaign():
    while message := inbox.get(timeout=60):
        me.send(message.topic, message.data, to=message.sender, reliable=message.topic == "reliable")
