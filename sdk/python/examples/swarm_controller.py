"""A swarm of agents that elects one of them as its controller. The first controller fails mid-mission. Usage: swarm_controller.py URLS"""

import asyncio
import sys
import uuid

from corewheel.asyncio import Attempt, Client, Lock

MISSION = f"mission-{uuid.uuid4()}"
# Each phase is one task per topic, for the agents with that skill.
PHASES, TOPICS = ["research", "summarize"], ["queues", "locks", "watches"]


async def perform(task: Attempt) -> str:
    await asyncio.sleep(0.1)  # A real agent would call a model or a tool here.
    return task.payload.decode()


async def control(client: Client, leadership: Lock) -> None:
    """Every step is idempotent, so a new controller replays the plan and gets the results of finished tasks at once."""

    async def delegate(skill: str, topic: str, text: str) -> str:
        queue = client.queue(f"{MISSION}/{skill}")
        task = await queue.get(await queue.add(f"{skill}({text})", key=topic, backoff_ms=50), wait_ms=None)
        if not task or not task.result:
            raise RuntimeError(f"{skill} of {topic} failed: {task}")
        return task.result.decode()

    texts = TOPICS
    for skill in PHASES:
        texts = await asyncio.gather(*(delegate(skill, topic, text) for topic, text in zip(TOPICS, texts, strict=True)))
        # The guard keeps a controller that has been replaced from overwriting its successor's progress.
        if not await client.keys.transact([leadership.guard], {f"{MISSION}/{skill}": " ".join(texts)}):
            return


async def agent(urls: str, name: str) -> None:
    async with Client(urls) as client, client.group(MISSION).join(name, roles=PHASES, ttl_ms=5000) as me, asyncio.TaskGroup() as tasks:
        for skill in me.member.roles:
            tasks.create_task(client.queue(f"{MISSION}/{skill}").work(perform, lease_ms=5000, stop=me.lost))
        async with me.campaign() as leadership:
            await control(client, leadership)
            await leadership.lost.wait()


async def main(urls: str) -> None:
    async with Client(urls) as client, asyncio.TaskGroup() as tasks:
        progress, swarm = await client.keys.watch(f"{MISSION}/"), client.group(MISSION)
        agents = {name: tasks.create_task(agent(urls, name)) for name in ("ada", "bo", "cy")}
        await anext(progress)
        first = await swarm.leader()
        assert first
        agents[first.id].cancel()
        async for _, entry in progress:
            if entry.key.endswith(PHASES[-1]):
                print(entry.value.decode())
                break
        for task in agents.values():
            task.cancel()


asyncio.run(main(sys.argv[1]))
