"""Builds the OpenAPI document at ``/v1/openapi.json``. Schemas come from the body types."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from importlib.metadata import version
from typing import Final, NamedTuple

import msgspec

from presence_actors.edge.http.calls import PERMIT_HEADER
from presence_actors.edge.http.responses import Failure

__all__ = ["ANY_USER", "JSON", "Answers", "Operation", "Parameter", "describe"]

#: A body: a type, a media type without a schema, or None for no body.
Body = type | str | None
#: {status: (description, body)}
Answers = dict[int, tuple[str, Body]]

JSON: Final = "application/json"
#: In place of a scope: any valid token will do.
ANY_USER: Final = "the token of a user"

_REF: Final = "#/components/schemas/"
_PERMITS: Final = {
    "name": PERMIT_HEADER,
    "in": "header",
    "required": False,
    "description": "Permits of the token's user, comma-separated. May be repeated.",
    "schema": {"type": "string"},
}
#: Errors that the middleware can return for any route.
_COMMON_ERRORS: Final[Answers] = {
    400: ("The URL is not valid UTF-8.", Failure),
    403: ("A gateway without a key accepts loopback host names only.", Failure),
}


class Parameter(NamedTuple):
    """A query parameter."""

    name: str
    description: str
    required: bool = False


class Operation(msgspec.Struct, frozen=True):
    """What the document says about a route."""

    #: The method and the path, such as ``GET /v1/topics/{topic}``.
    request: str
    summary: str
    answers: Answers
    #: The scope that the token needs; empty if no token is required.
    scope: str = ""
    query: tuple[Parameter, ...] = ()
    #: Whether permits add to the token's permissions.
    permits: bool = False
    body: Body = None

    @property
    def method(self) -> str:
        """The method, in lower case."""
        return self.request.split()[0].lower()

    @property
    def path(self) -> str:
        """The path, with its parameters in braces."""
        return self.request.split()[1]


def describe(operations: Sequence[Operation]) -> dict[str, object]:
    """Return the OpenAPI 3.1 document."""
    bodies = {
        body.__name__: body
        for operation in operations
        for body in (operation.body, *(body for _, body in operation.answers.values()))
        if isinstance(body, type)
    }
    _, schemas = msgspec.json.schema_components(
        bodies.values(), schema_hook=_any_json_schema, ref_template=_REF + "{name}"
    )
    paths: dict[str, dict[str, object]] = {}
    for operation in operations:
        paths.setdefault(operation.path, {})[operation.method] = _operation_object(operation)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "presence-actors",
            "version": version("presence-actors"),
            "summary": "Presence in rooms, and the statuses of users.",
            "description": "Any request beyond a limit of abuse gets 429 with Retry-After.",
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "bearer": {
                    "type": "http",
                    "scheme": "bearer",
                    "bearerFormat": "JWT",
                    "description": "An app server's token has the claim `scope`.",
                }
            },
        },
    }


def _operation_object(operation: Operation) -> dict[str, object]:
    spec: dict[str, object] = {
        "operationId": _name_of(operation),
        "summary": operation.summary,
        "parameters": [
            *_in_path(operation.path),
            *_in_query(operation.query),
            *([_PERMITS] if operation.permits else []),
        ],
        "responses": {
            str(status): {"description": description, **_content(body)}
            for status, (description, body) in sorted(
                {**_COMMON_ERRORS, **operation.answers}.items()
            )
        },
    }
    if operation.scope:
        # Bearer schemes have no scopes in OpenAPI 3.1, but may list roles.
        spec["security"] = [{"bearer": [] if operation.scope == ANY_USER else [operation.scope]}]
    if operation.body is not None:
        spec["requestBody"] = {"required": True, **_content(operation.body)}
    return spec


def _name_of(operation: Operation) -> str:
    parts = [part.strip("{}") for part in operation.path.split("/") if part]
    return "-".join([operation.method, *(parts or ["page"])]).replace(".", "-")


def _in_path(path: str) -> Iterable[dict[str, object]]:
    for part in path.split("/"):
        if part.startswith("{"):
            yield {
                "name": part.strip("{}"),
                "in": "path",
                "required": True,
                "schema": {"type": "string"},
            }


def _in_query(query: Iterable[Parameter]) -> Iterable[dict[str, object]]:
    for name, description, required in query:
        yield {
            "name": name,
            "in": "query",
            "required": required,
            "description": description,
            "schema": {"type": "string"},
        }


def _content(body: Body) -> dict[str, object]:
    if body is None:
        return {}
    if isinstance(body, str):
        return {"content": {body: {}}}
    return {"content": {JSON: {"schema": {"$ref": _REF + body.__name__}}}}


def _any_json_schema(kind: type) -> dict[str, object]:
    """Return the schema for `object`, which allows any JSON value."""
    if kind is not object:
        raise NotImplementedError(kind)
    return {"description": "Any JSON."}
