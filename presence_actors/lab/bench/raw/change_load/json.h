/* Reads JSON in place. A value is a slice of the text, so nothing is copied or allocated.
 *
 * A missing value has `at == NULL`, and every function accepts it. Strings are not unescaped.
 */
#pragma once
#include <stdbool.h>

struct json {
    const char *at, *end;
};

/* Iterate over an array or an object. `rest` starts as a copy of it. */
bool json_next_item(struct json *rest, struct json *item);
bool json_next_member(struct json *rest, struct json *key, struct json *value);

struct json json_item(struct json array, int index);
struct json json_get(struct json object, const char *key);

/* Returns whether the value is this string. */
bool json_is(struct json value, const char *string);
/* Returns the value as a natural number, or -1. */
long json_long(struct json value);
