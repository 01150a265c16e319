#include "json.h"

#include <stddef.h>
#include <string.h>

/* More digits could overflow a long. */
#define DIGITS_MAX 18

static bool is_space(char byte) {
    return byte == ' ' || byte == '\n' || byte == '\r' || byte == '\t';
}

static const char *skip_spaces(const char *at, const char *end) {
    while (at < end && is_space(*at)) at++;
    return at;
}

/* Returns the position after the string whose opening quote is at `at`. */
static const char *skip_string(const char *at, const char *end) {
    for (at++; at < end; at++) {
        if (*at == '"') return at + 1;
        if (*at == '\\') at++;
    }
    return end;
}

static const char *skip_value(const char *at, const char *end) {
    int depth = 0;
    while (at < end) {
        char byte = *at;
        bool closes = byte == ']' || byte == '}';
        if (depth == 0 && (closes || byte == ',' || byte == ':' || is_space(byte))) break;
        depth += (byte == '[' || byte == '{') - closes;
        at = byte == '"' ? skip_string(at, end) : at + 1;
    }
    return at;
}

/* Takes the value that follows one of the `separators`. */
static bool take_after(const char *separators, struct json *rest, struct json *value) {
    if (!rest->at) return false;
    const char *at = skip_spaces(rest->at, rest->end);
    if (at >= rest->end || !*at || !strchr(separators, *at)) return false;
    value->at = skip_spaces(at + 1, rest->end);
    value->end = rest->at = skip_value(value->at, rest->end);
    return value->end > value->at;
}

bool json_next_item(struct json *rest, struct json *item) { return take_after("[,", rest, item); }

bool json_next_member(struct json *rest, struct json *key, struct json *value) {
    return take_after("{,", rest, key) && take_after(":", rest, value);
}

struct json json_item(struct json array, int index) {
    struct json item;
    while (json_next_item(&array, &item)) {
        if (index-- == 0) return item;
    }
    return (struct json){NULL, NULL};
}

struct json json_get(struct json object, const char *key) {
    struct json name, value;
    while (json_next_member(&object, &name, &value)) {
        if (json_is(name, key)) return value;
    }
    return (struct json){NULL, NULL};
}

bool json_is(struct json value, const char *string) {
    size_t size = strlen(string);
    return value.at && (size_t)(value.end - value.at) == size + 2 && *value.at == '"' &&
           memcmp(value.at + 1, string, size) == 0;
}

long json_long(struct json value) {
    if (!value.at || value.end - value.at > DIGITS_MAX) return -1;
    long number = 0;
    for (const char *at = value.at; at < value.end; at++) {
        if (*at < '0' || *at > '9') return -1;
        number = number * 10 + (*at - '0');
    }
    return number;
}
