/* Encodes a state as a snapshot: a tree as one MessagePack value, and any other state as a graph,
 * [tables, links, tags]. Formats: docs/internals/data-format.md.
 *
 * Most of the time goes to cache misses. So the links are written while the state is listed, and as
 * soon as a shared table shows that it is no tree, each table is encoded right after it is listed.
 */
#include "table_list.h"

#include <endian.h>
#include <errno.h>

#define ENCODER_TYPE "lunode.table_walk.encoder"
#define GRAPH        "\xc1\2" /* no MessagePack value begins with 0xC1; the format follows it */

/* On the stack. The first two are by position. */
enum { HAS_NO_SCALAR = LN_LIST_OWN, TAGS, LINK_PARTS, PARTS };

enum {
    MAX_DEPTH = 30,     /* of a tree */
    MAX_SHORT = 0xffff, /* a 32-bit header with a count up to this marks a tag */
    ARRAY32 = 0xdd,
    MAP32 = 0xdf,
    PART_BYTES = 64 << 10,
    FIELD_BYTES = 16, /* take about as long to encode as a field */
};

/* Bytes that move to a list of strings, a part at a time. */
struct output {
    struct ln_buffer bytes;
    int parts; /* the list's index on the stack */
};

/* A table that is encoded field by field. The stack has its traversal, or an array itself. */
struct frame {
    lua_Integer count, written;
    bool is_array;
};

struct encoder {
    struct ln_listing listing;
    struct output main, links;
    struct output *output; /* of the frames */
    struct frame frames[MAX_DEPTH];
    int depth;
    ln_table_step_fn *after; /* follows the outermost frame */
    bool is_graph;
    lua_Integer encoded, link_count; /* of a graph: its tables and its links so far */
};

static ln_table_step_fn advance, count_field;
static void begin_graph(lua_State *L, struct encoder *e);

static struct encoder *of(struct ln_table_job *job) {
    return (struct encoder *)job;
}

/* Handlers run between the slices. If one breaks the contract, the result must not be a malformed
 * snapshot. */
static void check_unchanged(lua_State *L, bool is_unchanged) {
    if (!is_unchanged) {
        lua_pushliteral(L, "the state has changed outside apply during a snapshot");
        lua_error(L);
    }
}

/* ---- output */

static void check_memory(lua_State *L, int status) {
    if (status != LN_OK)
        luaL_error(L, "%s", ln_status_text(status));
}

static void end_part(lua_State *L, struct output *output) {
    if (ln_buffer_len(&output->bytes) == 0)
        return;
    lua_pushlstring(L, ln_buffer_data(&output->bytes), ln_buffer_len(&output->bytes));
    lua_rawseti(L, output->parts, (lua_Integer)lua_rawlen(L, output->parts) + 1);
    ln_buffer_truncate(&output->bytes, 0);
}

/* Appends a scalar or a leaf. */
static void put_whole(lua_State *L, struct encoder *e, struct output *output, int index) {
    size_t before = ln_buffer_len(&output->bytes);
    ln_msgpack_encode(L, e->listing.job.types, &output->bytes, index);
    e->listing.job.work += (ln_buffer_len(&output->bytes) - before) / FIELD_BYTES + 1;
    if (ln_buffer_len(&output->bytes) >= PART_BYTES)
        end_part(L, output);
}

static void put_header(lua_State *L, struct output *output, lua_Integer count, bool is_array) {
    check_memory(L, is_array ? ln_msgpack_put_array(&output->bytes, (uint32_t)count)
                             : ln_msgpack_put_map(&output->bytes, (uint32_t)count));
}

static void put_tagged_header(lua_State *L, struct output *output, const struct frame *frame) {
    unsigned char type = frame->is_array ? ARRAY32 : MAP32;
    uint32_t count = htobe32((uint32_t)frame->count);
    check_memory(L, ln_buffer_append(&output->bytes, &type, sizeof type));
    check_memory(L, ln_buffer_append(&output->bytes, &count, sizeof count));
}

static int encoder_gc(lua_State *L) {
    struct encoder *e = lua_touserdata(L, 1);
    ln_buffer_free(&e->main.bytes);
    ln_buffer_free(&e->links.bytes);
    return 0;
}

/* Ends the job with the list of parts. */
static void finish(lua_State *L, struct encoder *e) {
    ln_buffer_free(&e->main.bytes);
    ln_buffer_free(&e->links.bytes);
    lua_settop(L, PARTS);
    e->listing.job.results = 1;
    e->listing.job.step = NULL;
}

/* ---- tables, field by field */

/* Starts a frame for the table on top of the stack. */
static void open_frame(lua_State *L, struct encoder *e) {
    check_unchanged(L, e->depth < MAX_DEPTH);
    e->frames[e->depth++] = (struct frame){.is_array = true};
    ln_traversal_begin(L, &e->listing.job);
    e->listing.job.step = count_field;
}

static bool is_set(lua_State *L, int list, lua_Integer position) {
    lua_rawgeti(L, list, position);
    bool result = lua_toboolean(L, -1);
    lua_pop(L, 1);
    return result;
}

/* Whether the table on top of the stack was listed as a leaf. */
static bool is_leaf(lua_State *L) {
    lua_pushvalue(L, -1);
    lua_rawget(L, LN_LIST_NUMBERS);
    lua_Integer position = lua_tointeger(L, -1);
    lua_pop(L, 1);
    return is_set(L, LN_LIST_IS_LEAF, position);
}

/* Takes the value on top of the stack. */
static void put_value(lua_State *L, struct encoder *e) {
    if (lua_istable(L, -1) && (ln_metatable(L, -1) || !is_leaf(L))) {
        open_frame(L, e);
        return;
    }
    put_whole(L, e, e->output, -1);
    lua_pop(L, 1);
}

static void put_field(lua_State *L, struct ln_table_job *job) {
    struct encoder *e = of(job);
    struct frame *frame = &e->frames[e->depth - 1];
    if (frame->is_array && frame->written < frame->count) {
        check_unchanged(L, lua_rawgeti(L, -1, ++frame->written) != LUA_TNIL);
        put_value(L, e);
    } else if (!frame->is_array && ln_traversal_next(L, job)) {
        frame->written++;
        put_whole(L, e, e->output, -2);
        put_value(L, e);
    } else {
        check_unchanged(L, frame->written == frame->count);
        lua_pop(L, 1);
        if (--e->depth == 0)
            job->step = e->after;
    }
}

/* Writes the header of the table on top of the stack. If none can express its tag, the state is
 * encoded as a graph. */
static void begin_fields(lua_State *L, struct encoder *e, struct frame *frame) {
    const void *tag = ln_metatable(L, -1);
    bool is_map_tag = tag == e->listing.job.types->map,
         is_array_tag = tag == e->listing.job.types->array;
    if ((tag && frame->count > MAX_SHORT) || (is_array_tag && !frame->is_array)) {
        begin_graph(L, e);
        return;
    }
    frame->is_array = frame->is_array && !is_map_tag;
    if (is_array_tag || (is_map_tag && frame->count > 0)) /* an empty map marks its tag itself */
        put_tagged_header(L, e->output, frame);
    else
        put_header(L, e->output, frame->count, frame->is_array);
    if (!frame->is_array)
        ln_traversal_begin(L, &e->listing.job);
    e->listing.job.step = put_field;
}

/* Counts the fields, and finds whether their keys are 1 to that number. */
static void count_field(lua_State *L, struct ln_table_job *job) {
    struct frame *frame = &of(job)->frames[of(job)->depth - 1];
    job->work++;
    if (!ln_traversal_next(L, job)) {
        begin_fields(L, of(job), frame);
        return;
    }
    lua_pop(L, 1);
    frame->count++;
    if (frame->is_array) {
        frame->is_array = lua_rawgeti(L, -LN_TRAVERSAL, frame->count) != LUA_TNIL;
        lua_pop(L, 1);
    }
}

/* ---- a graph */

static void put_link(lua_State *L, struct ln_listing *listing, lua_Integer child) {
    struct encoder *e = of(&listing->job);
    check_memory(L, ln_msgpack_put_integer(&e->links.bytes, listing->number));
    put_whole(L, e, &e->links, -1);
    check_memory(L, ln_msgpack_put_integer(&e->links.bytes, child));
    e->link_count++;
}

/* Copies a field that is no table to the table below the traversal, which is encoded at the end. */
static void copy_scalar(lua_State *L, struct ln_table_job *job) {
    job->work++;
    if (!ln_traversal_next(L, job)) {
        lua_pop(L, 1);
        open_frame(L, of(job));
    } else if (lua_istable(L, -1)) {
        lua_pop(L, 1);
    } else {
        lua_pushvalue(L, -2);
        lua_insert(L, -2);
        lua_rawset(L, -3 - LN_TRAVERSAL);
    }
}

/* Encodes the next table without its subtables. */
static void put_next_table(lua_State *L, struct encoder *e) {
    const struct ln_table_job *job = &e->listing.job;
    lua_rawgeti(L, LN_LIST_TABLES, ++e->encoded);
    const void *tag = ln_metatable(L, -1);
    if (tag) {
        lua_pushboolean(L, tag == job->types->array);
        lua_rawseti(L, TAGS, e->encoded);
    }
    /* As a whole, a tagged array would lose its other keys. */
    if (is_set(L, LN_LIST_IS_LEAF, e->encoded) && tag != job->types->array) {
        put_whole(L, e, &e->main, -1);
        lua_pop(L, 1);
    } else if (is_set(L, HAS_NO_SCALAR, e->encoded)) {
        put_header(L, &e->main, 0, true);
        e->listing.job.work++;
        lua_pop(L, 1);
    } else {
        lua_newtable(L);
        lua_insert(L, -2);
        ln_traversal_begin(L, job);
        e->listing.job.step = copy_scalar;
    }
}

/* The number of tables is known only now, so the first part has been left free for it. */
static void finish_graph(lua_State *L, struct ln_table_job *job) {
    struct encoder *e = of(job);
    check_memory(L, ln_buffer_append(&e->main.bytes, GRAPH, sizeof GRAPH - 1));
    put_header(L, &e->main, 3, true);
    put_header(L, &e->main, e->encoded, true);
    lua_pushlstring(L, ln_buffer_data(&e->main.bytes), ln_buffer_len(&e->main.bytes));
    lua_rawseti(L, PARTS, 1);
    end_part(L, &e->links);
    lua_Integer count = (lua_Integer)lua_rawlen(L, PARTS);
    for (lua_Integer i = 1; lua_rawgeti(L, LINK_PARTS, i) != LUA_TNIL; i++)
        lua_rawseti(L, PARTS, count + i);
    finish(L, e);
}

static void put_tags(lua_State *L, struct encoder *e) {
    put_header(L, &e->main, 3 * e->link_count, true);
    end_part(L, &e->main);
    e->output = &e->links;
    e->after = finish_graph;
    lua_pushvalue(L, TAGS);
    open_frame(L, e);
}

/* Discards what has been written of a tree. */
static void begin_graph(lua_State *L, struct encoder *e) {
    lua_settop(L, PARTS - 1);
    lua_newtable(L);
    lua_pushliteral(L, "");
    lua_rawseti(L, PARTS, 1);
    ln_buffer_truncate(&e->main.bytes, 0);
    e->depth = 0;
    e->is_graph = true;
    e->after = e->listing.job.step = advance;
}

/* ---- the job */

static void finish_tree(lua_State *L, struct ln_table_job *job) {
    end_part(L, &of(job)->main);
    finish(L, of(job));
}

static void begin_tree(lua_State *L, struct encoder *e) {
    e->after = e->listing.job.step = finish_tree;
    lua_pushvalue(L, LN_JOB_STATE);
    put_value(L, e);
}

static void advance(lua_State *L, struct ln_table_job *job) {
    struct encoder *e = of(job);
    struct ln_listing *l = &e->listing;
    if (!e->is_graph && (l->is_shared || l->depth > MAX_DEPTH))
        begin_graph(L, e);
    else if (e->is_graph && e->encoded < l->number)
        put_next_table(L, e);
    else if (l->number < l->last)
        ln_listing_next(L, l);
    else if (e->is_graph)
        put_tags(L, e);
    else
        begin_tree(L, e);
}

/* Notes a table that a graph need not traverse again. */
static void after_listing(lua_State *L, struct ln_table_job *job) {
    const struct ln_listing *l = &of(job)->listing;
    if (l->subtables > 0 && l->scalars == 0) {
        lua_pushboolean(L, true);
        lua_rawseti(L, HAS_NO_SCALAR, l->number);
    }
    job->step = advance;
}

int ln_table_encode(lua_State *L) {
    struct encoder *e = ln_listing_new(L, sizeof *e, after_listing);
    luaL_checkstack(L, LN_TRAVERSAL * MAX_DEPTH + LUA_MINSTACK, NULL);
    if (luaL_newmetatable(L, ENCODER_TYPE)) {
        lua_pushcfunction(L, encoder_gc);
        lua_setfield(L, -2, "__gc");
    }
    lua_setmetatable(L, LN_JOB_SELF);
    while (lua_gettop(L) < PARTS)
        lua_newtable(L);
    e->listing.on_subtable = put_link;
    e->main.parts = PARTS;
    e->links.parts = LINK_PARTS;
    e->output = &e->main;
    return ln_table_job_run(L);
}
