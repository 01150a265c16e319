"""A FastAPI app that keeps each user's status in PostgreSQL.

Run as a program, it creates the table and repairs it. You will see how many rows that changed.
Start the service of docs/tutorial.md, which sends its webhooks here, and then::

    pip install fastapi uvicorn "psycopg[binary]"
    export DATABASE_URL=postgresql:///app PRESENCE_URL=ws://127.0.0.1:4000
    export TOKEN_KEY=$(cat token.key) HOOK_KEY=$(cat hook.key)
    python examples/sql_table.py
    uvicorn --app-dir examples sql_table:app
"""

import asyncio
import os

from fastapi import FastAPI, Request, Response
from psycopg import AsyncConnection

from presence_actors.backend import AsyncBackend, WebhookRefused

DATABASE, URLS = os.environ["DATABASE_URL"], os.environ["PRESENCE_URL"].split()
presence = AsyncBackend(URLS, key=os.environ["TOKEN_KEY"], webhook_key=os.environ["HOOK_KEY"])

TABLE = """CREATE TABLE IF NOT EXISTS presence (
    user_id text PRIMARY KEY, status text NOT NULL, number bigint NOT NULL, at bigint)"""
UPSERT = """INSERT INTO presence VALUES (%s, %s, %s, %s) ON CONFLICT (user_id) DO UPDATE
    SET status = excluded.status, number = excluded.number, at = excluded.at WHERE """


async def take(request: Request) -> Response:
    """Store a change, unless it is repeated or a newer one has overtaken it."""
    try:
        change = presence.read_webhook(request.headers, await request.body())
    except WebhookRefused as refused:
        return Response(str(refused), 401)
    if change.type == "presence.status":
        async with await AsyncConnection.connect(DATABASE) as database:
            row = (change.user, change.status.value, change.number, change.at)
            await database.execute(UPSERT + "presence.number < excluded.number", row)
    return Response(status_code=204)


async def repair() -> None:
    """Correct the rows that differ from a certain status, unless a webhook comes in between."""
    async with presence, await AsyncConnection.connect(DATABASE, autocommit=True) as database:
        await database.execute(TABLE)
        rows = await database.execute("SELECT user_id, status, number FROM presence")
        stored = {user: (status, number) async for user, status, number in rows}
        found = {one.user: one async for one in presence.online()}
        gone = [user for user in stored.keys() - found if stored[user][0] != "offline"]
        repaired = 0
        for user, one in (found | await presence.statuses(gone)).items():
            status, number = stored.get(user, ("offline", 0))
            if one.certain and one.status != status:
                row = (user, one.status.value, number, one.since or one.last_seen)
                done = await database.execute(UPSERT + "presence.number = excluded.number", row)
                repaired += done.rowcount
        print(f"repaired {repaired} rows")


app = FastAPI()
app.add_api_route("/presence", take, methods=["POST"])

if __name__ == "__main__":
    asyncio.run(repair())
