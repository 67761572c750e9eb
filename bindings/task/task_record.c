/* The queues of records. See task_record.h. */
#include "task_record.h"

#include <assert.h>

void ln_task_queue_append(lua_State *L, int owner, struct ln_task_queue *queue,
                          struct ln_task_record *r) {
    assert(!r->queue);
    r->queue = queue;
    if (queue->count++ == 0) {
        queue->first = r;
        lua_setiuservalue(L, owner, queue->user_value);
        return;
    }
    int record = lua_gettop(L);
    int first = record + 1;
    int last = first;
    lua_getiuservalue(L, owner, queue->user_value);
    if (queue->count > 2) { /* a record that is alone has no links */
        lua_getiuservalue(L, first, LN_RECORD_PREV);
        last = first + 1;
    }
    ln_user_value_set(L, last, LN_RECORD_NEXT, record);
    ln_user_value_set(L, record, LN_RECORD_PREV, last);
    ln_user_value_set(L, first, LN_RECORD_PREV, record);
    lua_settop(L, record - 1);
}

void ln_task_queue_unlink(lua_State *L, int owner, int record, struct ln_task_record *r) {
    struct ln_task_queue *queue = r->queue;
    assert(queue && queue->count > 0);
    r->queue = NULL;
    if (--queue->count == 0) {
        queue->first = NULL;
        ln_user_value_clear(L, owner, queue->user_value);
        return;
    }
    int next = lua_gettop(L) + 1;
    int prev = next + 1;
    bool is_last = lua_getiuservalue(L, record, LN_RECORD_NEXT) == LUA_TNIL;
    lua_getiuservalue(L, record, LN_RECORD_PREV);
    if (queue->first == r) {
        queue->first = lua_touserdata(L, next);
        ln_user_value_set(L, owner, queue->user_value, next);
    } else {
        ln_user_value_set(L, prev, LN_RECORD_NEXT, next);
    }
    if (is_last) { /* the first record has the link to the last one */
        lua_getiuservalue(L, owner, queue->user_value);
        lua_replace(L, next);
    }
    lua_setiuservalue(L, next, LN_RECORD_PREV);
    lua_pop(L, 1);
    ln_user_value_clear(L, record, LN_RECORD_NEXT);
    ln_user_value_clear(L, record, LN_RECORD_PREV);
}

struct ln_task_record *ln_task_queue_take(lua_State *L, int owner, struct ln_task_queue *queue) {
    struct ln_task_record *r = queue->first;
    lua_getiuservalue(L, owner, queue->user_value);
    ln_task_queue_unlink(L, owner, lua_gettop(L), r);
    return r;
}
