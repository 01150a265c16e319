"""Builds the OpenAPI document at ``/v1/openapi.json``. Schemas come from the body types."""

from collections.abc import Iterable, Sequence
from importlib.metadata import version
from typing import Any, Final, NamedTuple

import msgspec

from presence_actors.core.vocabulary import StatusFrame
from presence_actors.edge.http.calls import PERMIT_HEADER, PERMITS_MAX
from presence_actors.edge.http.responses import Failure
from presence_actors.edge.http.schemas import (
    COMBINATIONS,
    FIELDS,
    IN_PATH,
    MOMENT,
    SECONDS,
    STRING,
    Schema,
)
from presence_actors.wire.http_headers import (
    DEADLINE_HEADER,
    ISSUED_BEFORE_HEADER,
    MADE_HEADER,
    TIME_HEADER,
)

#: A body: a type, a schema, a media type without a schema, or None for no body.
Body = type | Schema | str | None
#: {status: (description, body)}
Answers = dict[int, tuple[str, Body]]

JSON: Final = "application/json"
#: In place of a scope: any valid token will do.
ANY_USER: Final = "the token of a user"

_REF: Final = "#/components/schemas/"
#: Errors that the middleware can return for any route.
_COMMON_ERRORS: Final[Answers] = {
    400: ("The URL is not valid UTF-8.", Failure),
    403: ("A gateway without a key accepts loopback host names only.", Failure),
}


class Parameter(NamedTuple):
    """A parameter of the query, or a header."""

    name: str
    schema: Schema
    description: str
    required: bool = False


_PERMITS: Final = Parameter(
    PERMIT_HEADER,
    STRING,
    f"Up to {PERMITS_MAX} permits of the token's user, comma-separated. "
    "The header may have 16 kB, and may be repeated.",
)
_DEADLINE: Final = Parameter(
    DEADLINE_HEADER,
    MOMENT,
    f"Refuse the command after this time, by the clock in the responses' {TIME_HEADER}.",
)
_MADE: Final = Parameter(
    MADE_HEADER,
    MOMENT,
    "In a repeat: when the command was first made, by the same clock. Later acts are not undone.",
)
_ISSUED_BEFORE: Final = Parameter(
    ISSUED_BEFORE_HEADER, SECONDS, "The present second by the clock of the tokens' issuer."
)
#: The field that `wire/certainty.py` adds to each status.
_CERTAIN: Final = {
    "type": "boolean",
    "description": "False for `unreachable`, `unknown` and with `as_of`. Check it before you act.",
}


class Operation(msgspec.Struct, frozen=True):
    """What the document says about a route."""

    #: The method and the path, such as ``GET /v1/topics/{topic}``.
    request: str
    summary: str
    answers: Answers
    #: Limits and rare cases, for the reference.
    details: str = ""
    #: The scope that the token needs; empty if no token is required.
    scope: str = ""
    #: Whether the user that the path names needs no scope.
    or_own: bool = False
    #: Another scope that will do as well.
    or_scope: str = ""
    #: Whether the command can revoke tokens, beside what else it does.
    revokes: bool = False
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
    for name, body in bodies.items():
        schemas[name] |= COMBINATIONS.get(body, {})
        for field, rules in FIELDS.get(body, {}).items():
            schemas[name]["properties"][field] |= rules
    requests = [one.body for one in operations]
    for name, body in bodies.items():
        if body in requests:
            _describe_defaults(schemas[name])
        else:
            _describe_answer(msgspec.inspect.type_info(body), schemas)
    if status := schemas.get(StatusFrame.__name__):
        status["properties"]["certain"] = _CERTAIN
        status["required"].append("certain")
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
            "schemas": _wide(schemas),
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


def _describe_defaults(schema: dict[str, Any]) -> None:
    """Put defaults into words. Generators take a field with `default` for one that is there."""
    for field in schema["properties"].values():
        if (default := field.pop("default", None)) is not None:
            words = f"If absent: {msgspec.json.encode(default).decode()}."
            field["description"] = f"{field.get('description', '')} {words}".lstrip()


def _describe_answer(kind: object, schemas: dict[str, Any]) -> None:
    """Say which fields of an answer, and of its parts, are always there, and which never null."""
    if isinstance(kind, msgspec.inspect.StructType) and not kind.array_like:
        schema = schemas[kind.cls.__name__]
        for name, field in schema["properties"].items():
            if "default" in field and not kind.cls.__struct_config__.omit_defaults:
                del field["default"]
                schema["required"].append(name)
            elif field.get("default", ...) is None and "anyOf" in field:
                others = [one for one in field.pop("anyOf") if one != {"type": "null"}]
                field.update({"anyOf": others} if others[1:] else others[0])
        _describe_defaults(schema)
    if isinstance(kind, msgspec.Struct | tuple):
        for part in kind if isinstance(kind, tuple) else msgspec.structs.astuple(kind):
            _describe_answer(part, schemas)


def _wide(schema: object) -> object:
    """Give all integers 64 bits. Generators assume 32, which hold no time."""
    if isinstance(schema, list):
        return [*map(_wide, schema)]
    if not isinstance(schema, dict):
        return schema
    bits = {"format": "int64"} if schema.get("type") == "integer" else {}
    return {key: _wide(value) for key, value in schema.items()} | bits


def _operation_object(operation: Operation) -> dict[str, object]:
    spec: dict[str, object] = {
        "operationId": _name_of(operation),
        "summary": operation.summary,
        "parameters": [
            *_in_path(operation.path),
            *(_parameter_object(one, "query") for one in operation.query),
            *(_parameter_object(one, "header") for one in _headers_of(operation)),
        ],
        "responses": {
            str(status): {"description": description, **_content(body)}
            for status, (description, body) in sorted(
                {**_COMMON_ERRORS, **operation.answers}.items()
            )
        },
    }
    if operation.details:
        spec["description"] = operation.details
    if operation.scope:
        # Bearer schemes have no scopes in OpenAPI 3.1, but may list roles.
        roles = [] if operation.scope == ANY_USER else [operation.scope]
        others = [[]] if operation.or_own else [[operation.or_scope]] if operation.or_scope else []
        spec["security"] = [{"bearer": one} for one in (roles, *others)]
    if operation.body is not None:
        spec["requestBody"] = {"required": True, **_content(operation.body)}
    return spec


def _name_of(operation: Operation) -> str:
    parts = [part.strip("{}") for part in operation.path.split("/") if part]
    return "-".join([operation.method, *(parts or ["page"])]).replace(".", "-")


def _in_path(path: str) -> Iterable[dict[str, object]]:
    for part in path.split("/"):
        if part.startswith("{"):
            name = part.strip("{}")
            yield {"name": name, "in": "path", "required": True, "schema": IN_PATH[name]}


def _headers_of(operation: Operation) -> Iterable[Parameter]:
    if operation.permits:
        yield _PERMITS
    if operation.scope and operation.method != "get":
        yield _DEADLINE
        if operation.path.startswith("/v1/"):  # A message cannot be dated.
            yield _MADE
    if operation.revokes:
        yield _ISSUED_BEFORE


def _parameter_object(parameter: Parameter, place: str) -> dict[str, object]:
    # Generated clients would escape the commas of a list, which makes it one name.
    repeated = {"explode": True} if parameter.schema["type"] == "array" else {}
    return {**parameter._asdict(), "schema": _wide(parameter.schema), "in": place, **repeated}


def _content(body: Body) -> dict[str, object]:
    if body is None:
        return {}
    if isinstance(body, str):
        return {"content": {body: {}}}
    schema = body if isinstance(body, dict) else {"$ref": _REF + body.__name__}
    return {"content": {JSON: {"schema": schema}}}


def _any_json_schema(kind: type) -> dict[str, object]:
    """Return the schema for `object`, which allows any JSON value."""
    if kind is not object:
        raise NotImplementedError(kind)
    return {"description": "Any JSON."}
