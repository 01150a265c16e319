"""Writes the page on the HTTP routes from the OpenAPI document, for `tests.reference`."""

import re

from presence_actors.edge.http.schemas import DURATION
from presence_actors.edge.routes import document

#: The answers for operators, whose many parts an app does not read.
_OPAQUE = ("Explanation", "Stats")
#: The page describes these statuses once, although a route may have its own words for one.
_USUAL = {"400", "401", "403", "503"}
_UNITS = {"Length": " characters", "Items": " items", "Properties": " keys", "imum": ""}


def _link(title):
    return f"[`{title}`](#{re.sub(r'[^a-z0-9 -]', '', title.lower()).replace(' ', '-')})"


def _bounds(schema):
    for suffix, unit in _UNITS.items():
        if (most := schema.get(f"max{suffix}")) and most < 10**9:
            least = schema.get(f"min{suffix}")
            yield f"{least} to {most:,}{unit}" if least else f"up to {most:,}{unit}"


def _type(schema, named):
    """Return a schema in words. Add the objects that it names to `named`."""
    if name := schema.get("$ref", "").rpartition("/")[2]:
        if name in _OPAQUE:
            return f"`{name}`, as in the OpenAPI document"
        named += [name] if name not in named else []
        return _link(name)
    if "enum" in schema:
        return " or ".join(f"`{word}`" if word else "empty" for word in schema["enum"])
    if schema.get("pattern") == DURATION["pattern"]:
        return "duration"
    if "anyOf" in schema:
        kind = " or ".join(_type(one, named) for one in schema["anyOf"])
    elif "items" in schema:
        size = "".join(f" ({bound})" for bound in _bounds(schema))
        return f"list{size} of {_type(schema['items'], named)}"
    elif "properties" in schema:
        fields = (f"`{name}`: {_type(one, named)}" for name, one in schema["properties"].items())
        kind = f"{{{', '.join(fields)}}}"
    else:
        kind = schema.get("type", "any JSON")
    return kind + "".join(f" ({bound})" for bound in _bounds(schema))


def _meaning(schema):
    values = schema.get("additionalProperties") or {}
    of_each = f"Each: {values['description']}" if {"type", "description"} <= values.keys() else ""
    return f"{schema.get('description', '')} {of_each}".strip()


def _content(part, named):
    for media, body in part.get("content", {}).items():
        yield _type(body["schema"], named) if body else f"`{media}`"


def _access(route):
    """Return which token a route needs."""
    ways = [one["bearer"] for one in route.get("security", [])]
    if not ways or not ways[0]:
        return "Any token" if ways else ""
    scope = f"`{ways[0][0]}`" if ":" in ways[0][0] else ways[0][0].capitalize()
    return scope + (", or the user's own token" if ways[1:] else "")


def _route(route, table, named):
    yield f"{route['summary']} {route.get('description', '')}".strip()
    if query := [one for one in route["parameters"] if one["in"] == "query"]:
        rows = [
            (
                f"`{one['name']}`" + (" (required)" if one["required"] else ""),
                _type(one["schema"], named),
                one["description"],
            )
            for one in query
        ]
        yield table(["Parameter", "Type", "Meaning"], rows)
    headers = [f"`{one['name']}`" for one in route["parameters"] if one["in"] == "header"]
    lines = [f"Needs: {_access(route)}"] if _access(route) else []
    lines += [f"Headers: {', '.join(headers)}"] if headers else []
    lines += [f"Body: {body}" for body in _content(route.get("requestBody", {}), named)]
    for status, answer in route["responses"].items():
        if status not in _USUAL:
            bodies = _content(answer, named) if status < "300" else ()
            lines.append(" ".join([f"{status}:", answer["description"], *bodies]))
    yield "\n".join(f"- {line}" for line in lines)


def _object(schema, table, named):
    yield " ".join(schema["description"].split())
    if "enum" in schema:
        yield f"It is {_type(schema, named)}."
        return
    rows = [
        (
            f"`{name}`" + ("" if name in schema["required"] else " (optional)"),
            _type(field, named),
            _meaning(field),
        )
        for name, field in schema["properties"].items()
    ]
    columns = 3 if any(row[2] for row in rows) else 2
    yield table(["Field", "Type", "Meaning"][:columns], [row[:columns] for row in rows])


def http_page(table):
    """Yield the paragraphs. `table` lays out a header and its rows."""
    api, named = document(), ["Failure"]
    routes = {
        # Sites differ in the anchor of a heading that ends with its only slash.
        f"{method.upper()} {'/ (the page)' if path == '/' else path}": route
        for path, methods in api["paths"].items()
        for method, route in methods.items()
        if method != "options"
    }
    yield "# HTTP routes"
    yield (
        "What every gateway serves as `GET /v1/openapi.json`. The page on the "
        "[HTTP API](../http-api.md) explains how to use the routes, and which "
        f"[errors](../http-api.md#conventions) all of them can return, as a {_link('Failure')}. "
        "In place of the [scope](../tokens.md#scopes) `presence:read`, a user's token reads what "
        "its permissions open, unless the service has `--reads-need-scope`."
    )
    yield table(
        ["Route", "Purpose"], [(_link(name), one["summary"]) for name, one in routes.items()]
    )
    yield "## Headers"
    headers = {
        f"`{one['name']}`": one["description"]
        for route in routes.values()
        for one in route["parameters"]
        if one["in"] == "header"
    }
    yield table(["Header", "Meaning"], headers.items())
    yield "## Routes"
    for name, route in routes.items():
        yield f"### `{name}`"
        yield from _route(route, table, named)
    yield "## Objects"
    for name in named:  # The list grows, as objects name others.
        yield f"### `{name}`"
        yield from _object(api["components"]["schemas"][name], table, named)
