"""Runs the test program in frameworks that have their own server and application type.

Usage: frameworks.py NAME PORT
"""

import asyncio
import json
import sys

from program import answer, gathered

name, port = sys.argv[1], int(sys.argv[2])


async def render(path):
    return json.dumps(await gathered() if path == "/gather" else answer(path))


if name == "aiohttp":
    from aiohttp import web

    async def handle(request):
        return web.Response(text=await render(request.path))

    app = web.Application()
    app.router.add_get("/{any}", handle)
    web.run_app(app, host="127.0.0.1", port=port, print=None)

elif name == "tornado":
    from tornado import web

    class Handler(web.RequestHandler):
        async def get(self):
            self.write(await render(self.request.path))

    async def main():
        web.Application([("/.*", Handler)]).listen(port, "127.0.0.1")
        await asyncio.Event().wait()

    asyncio.run(main())

elif name == "sanic":
    from sanic import Sanic, text

    app = Sanic("program", log_config={"version": 1})

    @app.get("/<path:path>")
    async def handle(request, path):
        return text(await render(request.path))

    app.run("127.0.0.1", port, single_process=True, access_log=False, motd=False)

elif name == "gevent":
    from gevent.pywsgi import WSGIServer
    from program import wsgi

    WSGIServer(("127.0.0.1", port), wsgi, log=None).serve_forever()
