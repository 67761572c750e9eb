/* Uses simdjson's On-Demand interface, because its DOM interface rejects integers that exceed 64
 * bits and reports no error positions. On-Demand validates only what is read, so every value is
 * read. It treats a scalar at the root as a special case, so the document is parsed as the only
 * element of an array. */
#include "json_reader.h"

#include <cerrno>
#include <clocale>
#include <cmath>
#include <cstdlib>
#include <cstring>
#include <new>
#include <simdjson.h>
#include <type_traits>

namespace ondemand = simdjson::ondemand;

struct ln_json_reader {
    ondemand::parser parser;
    char *input = nullptr; /* "[", the document, "]", and the padding that simdjson requires */
    size_t capacity = 0;
};

namespace {

class walker {
  public:
    ondemand::document document;
    const ln_json_callbacks *callbacks = nullptr;
    void *arg = nullptr;
    const char *end = nullptr;       /* the closing bracket that the reader added */
    const char *failed_at = nullptr; /* the offending token */

    ln_json_status read_document(const char *start, int max_depth) {
        ondemand::array root;
        ondemand::array_iterator first, last;
        ondemand::value value;
        if (document.get_array().get(root) || root.begin().get(first) || root.end().get(last) ||
            !(first != last) || (*first).get(value))
            return fail(LN_JSON_BAD_STRUCTURE, start + strspn(start, " \t\r\n"));
        if (ln_json_status status = read_value(value, max_depth))
            return status;
        return location() == end ? LN_JSON_OK : fail(LN_JSON_TRAILING, location());
    }

  private:
    const char *location() {
        const char *at = nullptr;
        return document.current_location().get(at) ? end + 1 : at;
    }

    ln_json_status fail(ln_json_status status, const char *at) {
        failed_at = at < end ? at : end;
        return at < end ? status : LN_JSON_TRUNCATED;
    }

    ln_json_status read_array(ondemand::value &value, int depth_left) {
        ondemand::array array;
        if (value.get_array().get(array))
            return fail(LN_JSON_BAD_STRUCTURE, location());
        callbacks->on_open(arg, false);
        for (auto result : array) {
            ondemand::value element;
            if (std::move(result).get(element))
                return fail(LN_JSON_BAD_STRUCTURE, location());
            if (ln_json_status status = read_value(element, depth_left))
                return status;
        }
        callbacks->on_close(arg);
        return LN_JSON_OK;
    }

    ln_json_status read_object(ondemand::value &value, int depth_left) {
        ondemand::object object;
        if (value.get_object().get(object))
            return fail(LN_JSON_BAD_STRUCTURE, location());
        callbacks->on_open(arg, true);
        for (auto result : object) {
            ondemand::field field;
            std::string_view key;
            if (std::move(result).get(field))
                return fail(LN_JSON_BAD_STRUCTURE, location());
            const char *quote = field.key().raw() - 1;
            if (field.unescaped_key().get(key))
                return fail(LN_JSON_BAD_ESCAPE, quote);
            callbacks->on_key(arg, key.data(), key.size());
            if (ln_json_status status = read_value(field.value(), depth_left))
                return status;
        }
        callbacks->on_close(arg);
        return LN_JSON_OK;
    }

    ln_json_status read_number(ondemand::value &value, std::string_view token) {
        int64_t integer = 0;
        if (!value.get_int64().get(integer)) {
            callbacks->on_integer(arg, integer);
            return LN_JSON_OK;
        }
        double real = 0;
        bool is_valid = !value.get_double().get(real);
        /* simdjson has one error for a malformed number and for one that is too large, and version
         * 3.0 returns wrong values for some numbers of more than 19 digits. */
        if (!is_valid || token.size() > 19) {
            static const locale_t c_locale = newlocale(LC_ALL_MASK, "C", nullptr);
            errno = 0;
            real = strtod_l(token.data(), nullptr, c_locale);
            if (std::isinf(real) && errno == ERANGE)
                return fail(LN_JSON_NUMBER_RANGE, token.data());
        }
        if (!is_valid)
            return fail(LN_JSON_BAD_NUMBER, token.data());
        callbacks->on_float(arg, real);
        return LN_JSON_OK;
    }

    ln_json_status read_value(ondemand::value &value, int depth_left) {
        const char *token = value.raw_json_token().data();
        std::string_view text;
        bool flag = false;
        switch (*token) {
        case '[':
        case '{':
            if (depth_left == 0)
                return fail(LN_JSON_TOO_DEEP, token);
            return *token == '[' ? read_array(value, depth_left - 1)
                                 : read_object(value, depth_left - 1);
        case '"':
            if (value.get_string().get(text))
                return fail(LN_JSON_BAD_ESCAPE, token);
            callbacks->on_string(arg, text.data(), text.size());
            return LN_JSON_OK;
        case 't':
        case 'f':
            if (value.get_bool().get(flag))
                return fail(LN_JSON_BAD_LITERAL, token);
            callbacks->on_boolean(arg, flag);
            return LN_JSON_OK;
        case 'n':
            if (value.is_null().get(flag) || !flag)
                return fail(LN_JSON_BAD_LITERAL, token);
            callbacks->on_null(arg);
            return LN_JSON_OK;
        default:
            if (*token == '-' || (*token >= '0' && *token <= '9'))
                return read_number(value, value.raw_json_token());
            return fail(*token && strchr(",:]}", *token) ? LN_JSON_BAD_STRUCTURE
                                                         : LN_JSON_BAD_VALUE,
                        token);
        }
    }
};

static_assert(std::is_trivially_destructible_v<walker> &&
                  std::is_trivially_destructible_v<ondemand::field> &&
                  std::is_trivially_destructible_v<ondemand::array_iterator> &&
                  std::is_trivially_destructible_v<ondemand::object_iterator>,
              "a callback's longjmp must not skip a destructor");

/* simdjson finds these while it indexes the document, and does not report where. */
size_t find_control_character(const char *text, size_t len) {
    bool in_string = false, escaped = false;
    for (size_t i = 0; i < len; i++) {
        if (in_string && static_cast<unsigned char>(text[i]) < ' ')
            return i;
        in_string ^= text[i] == '"' && !escaped;
        escaped = text[i] == '\\' && !escaped;
    }
    return len;
}

bool copy_input(ln_json_reader *reader, const char *text, size_t len) {
    size_t size = len + 2 + simdjson::SIMDJSON_PADDING;
    if (reader->capacity < size) {
        free(reader->input);
        reader->input = static_cast<char *>(malloc(size));
        reader->capacity = reader->input ? size : 0;
        if (!reader->input)
            return false;
    }
    reader->input[0] = '[';
    memcpy(reader->input + 1, text, len);
    reader->input[len + 1] = ']';
    memset(reader->input + len + 2, 0, simdjson::SIMDJSON_PADDING);
    return true;
}

} // namespace

ln_json_reader *ln_json_reader_new(void) {
    return new (std::nothrow) ln_json_reader;
}

void ln_json_reader_free(ln_json_reader *reader) {
    if (reader)
        free(reader->input);
    delete reader;
}

ln_json_status ln_json_read(ln_json_reader *reader, const char *text, size_t len, int max_depth,
                            const ln_json_callbacks *callbacks, void *arg, size_t *offset) {
    *offset = len;
    if (!copy_input(reader, text, len))
        return LN_JSON_NO_MEMORY;
    walker w;
    w.callbacks = callbacks;
    w.arg = arg;
    w.end = reader->input + 1 + len;
    switch (reader->parser.iterate(reader->input, len + 2, reader->capacity).get(w.document)) {
    case simdjson::SUCCESS:
        break;
    case simdjson::UTF8_ERROR:
        return LN_JSON_NOT_UTF8;
    case simdjson::UNCLOSED_STRING:
    case simdjson::UNESCAPED_CHARS:
        *offset = find_control_character(text, len);
        return *offset < len ? LN_JSON_CONTROL_CHARACTER : LN_JSON_TRUNCATED;
    default:
        return LN_JSON_NO_MEMORY;
    }
    ln_json_status status = w.read_document(reader->input + 1, max_depth);
    if (status != LN_JSON_OK)
        *offset = static_cast<size_t>(w.failed_at - (reader->input + 1));
    return status;
}
