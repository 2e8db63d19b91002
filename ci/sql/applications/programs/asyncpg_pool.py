"""An asyncpg pool resets its connections, looks up user-defined types, uses their binary formats, copies and listens."""

import asyncio
import ipaddress

import asyncpg  # type: ignore[import-not-found, import-untyped, unused-ignore]

SCHEMA = """
    CREATE TYPE mood AS ENUM ('low', 'high');
    CREATE DOMAIN amount AS int CHECK (VALUE >= 0);
    CREATE TYPE pair AS (label text, moods mood[]);
    CREATE TABLE sample (id amount PRIMARY KEY, mood mood, pair pair, span int4range, address inet, grid int[][]);
"""


async def main() -> None:
    async with asyncpg.create_pool(min_size=2, max_size=4) as pool:
        await pool.execute(SCHEMA)
        values = ("high", ("a", ["low", None]), asyncpg.Range(1, 5), ipaddress.ip_address("::1"), [[1, 2], [3, 4]])
        await asyncio.gather(*(pool.execute("INSERT INTO sample VALUES ($1, $2, $3, $4, $5, $6)", key, *values) for key in range(20)))
        await pool.copy_records_to_table("sample", records=[(20, *values)])
        print(await pool.fetch("SELECT *, sample FROM sample WHERE id = ANY ($1) AND mood = ANY ($2)", [20], ["high"]))
        async with pool.acquire() as connection:
            received: asyncio.Queue[str] = asyncio.Queue()
            await connection.add_listener("news", lambda *arguments: received.put_nowait(arguments[-1]))
            await pool.execute("SELECT pg_notify('news', $1)", "hello")
            print(await received.get())
            await connection.execute("SELECT pg_advisory_lock(1)")
            print(await pool.fetchval("SELECT pg_try_advisory_lock(1)"))
            async with connection.transaction():
                print([row["id"] async for row in connection.cursor("SELECT id FROM sample ORDER BY id", prefetch=3)])
        print(await pool.fetchval("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"))


asyncio.run(main())
