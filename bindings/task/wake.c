/* Ends the waits of tasks, and makes them ready. Nothing here resumes one. See scheduler.h. */
#include "loop_module.h"
#include "scheduler.h"

/* ---- time limits */

void ln_task_arm(lua_State *L, int record, struct ln_task_record *r, int seconds) {
    if (lua_getiuservalue(L, record, LN_RECORD_TIMER) != LUA_TNIL) {
        ln_timer_box_again(L, lua_gettop(L), seconds);
    } else {
        ln_task_push_hook(L, "new_timer");
        lua_pushvalue(L, record);
        lua_pushvalue(L, seconds);
        lua_call(L, 2, 1);
        (void)luaL_checkudata(L, -1, "lunode.timer");
        lua_setiuservalue(L, record, LN_RECORD_TIMER);
    }
    lua_pop(L, 1);
    r->is_timed = true;
}

void ln_task_disarm(lua_State *L, int record, struct ln_task_record *r) {
    if (!r->is_timed)
        return;
    r->is_timed = false;
    lua_getiuservalue(L, record, LN_RECORD_TIMER);
    ln_timer_box_close(L, -1);
    lua_pop(L, 1);
}

/* ---- the end of a wait */

void ln_task_leave_queue(lua_State *L, int record, struct ln_task_record *r) {
    if (!r->queue)
        return;
    const struct ln_scheduler *s = ln_scheduler_of(L);
    if (r->queue == &s->ready || r->queue == &s->later) {
        ln_task_queue_unlink(L, LN_UP(SCHEDULER), record, r);
        return;
    }
    lua_getiuservalue(L, record, LN_RECORD_LEAVE);
    ln_task_queue_unlink(L, lua_gettop(L), record, r);
    lua_pop(L, 1);
}

void ln_task_leave_wait(lua_State *L, int record, struct ln_task_record *r) {
    if (lua_getiuservalue(L, record, LN_RECORD_LEAVE) == LUA_TFUNCTION) {
        ln_user_value_clear(L, record, LN_RECORD_LEAVE);
        lua_getiuservalue(L, record, LN_RECORD_TASK);
        lua_call(L, 1, 0);
    } else {
        lua_pop(L, 1);
    }
    ln_task_leave_queue(L, record, r); /* last, because `leave` may have woken the task */
    ln_user_value_clear(L, record, LN_RECORD_VALUE);
}

void ln_task_end_wait(lua_State *L, int record, struct ln_task_record *r,
                      enum ln_wait_outcome outcome) {
    ln_task_disarm(L, record, r);
    ln_user_value_clear(L, record, LN_RECORD_LEAVE);
    r->awaits_value = false;
    r->state = LN_TASK_READY;
    r->outcome = outcome;
}

/* ---- the ready queue */

void ln_task_schedule(lua_State *L, struct ln_scheduler *s) {
    if (s->is_scheduled)
        return;
    ln_task_push_hook(L, "schedule");
    lua_call(L, 0, 0);
    s->is_scheduled = true;
}

void ln_task_enqueue(lua_State *L, struct ln_scheduler *s, struct ln_task_record *r) {
    if (!r->is_hosted) {
        ln_task_queue_append(L, LN_UP(SCHEDULER), &s->ready, r);
        return;
    }
    lua_pop(L, 1);
    ln_task_push_hook(L, "stop_loop"); /* its host waits in a turn, which must not sleep now */
    lua_call(L, 0, 0);
}

void ln_task_wake(lua_State *L, struct ln_task_record *r, enum ln_wait_outcome outcome) {
    struct ln_scheduler *s = ln_scheduler_of(L);
    ln_task_end_wait(L, lua_gettop(L), r, outcome);
    ln_task_enqueue(L, s, r);
    if (!s->current || s->current->is_hosted) /* otherwise the queue is being drained */
        ln_task_schedule(L, s);
}

/* ---- functions for Lua */

/* arm(task, seconds) */
static int task_arm(lua_State *L) {
    lua_settop(L, 2);
    struct ln_task_record *r = ln_task_check_record(L);
    ln_task_arm(L, 3, r, 2);
    return 0;
}

/* disarm(task) */
static int task_disarm(lua_State *L) {
    struct ln_task_record *r = ln_task_push_record(L);
    if (r)
        ln_task_disarm(L, lua_gettop(L), r);
    return 0;
}

/* wake(task, value) */
static int task_wake(lua_State *L) {
    lua_settop(L, 2);
    struct ln_task_record *r = ln_task_push_record(L);
    if (!r) /* it has ended while it prepared this wait */
        return 0;
    ln_task_leave_queue(L, 3, r);
    ln_user_value_set(L, 3, LN_RECORD_VALUE, 2);
    ln_task_wake(L, r, LN_WAIT_WOKEN);
    return 0;
}

/* interrupt(task) */
static int task_interrupt(lua_State *L) {
    struct ln_task_record *r = ln_task_check_record(L);
    ln_task_leave_wait(L, lua_gettop(L), r);
    ln_task_wake(L, r, LN_WAIT_INTERRUPTED);
    return 0;
}

const luaL_Reg ln_task_wake_functions[] = {
    {"arm", task_arm}, {"disarm", task_disarm}, {"wake", task_wake}, {"interrupt", task_interrupt},
    {NULL, NULL},
};
