// An agent that converts text to upper case. Implements wit/deps/agent/working.wit.
// The build generates agent.h. This code frees its arguments, and the host owns its results.

#include <stdlib.h>

#include "agent.h"
#include "shout.h"

void exports_working_describe(exports_working_descriptor_t *ret) {
    agent_string_dup(&ret->name, "my-plugin");
    ret->capabilities = (agent_list_string_t){malloc(sizeof(agent_string_t)), 1};
    agent_string_dup(&ret->capabilities.ptr[0], "shout");
}

bool exports_working_handle(exports_working_work_t *work, exports_working_payload_t *ret,
                            exports_working_fault_t *err) {
    if (work->input.tag != EXPORTS_WORKING_PAYLOAD_INLINE) {
        exports_working_work_free(work);
        err->tag = TYPES_FAULT_INVALID;
        agent_string_dup(&err->val.invalid, "send the text inline");
        return false;
    }
    agent_string_t line;
    agent_string_set(&line, "shouting");
    log_write(LOG_LEVEL_INFO, &line);

    // Reuse the input buffer for the result.
    *ret = work->input;
    work->input.val.inline_ = (agent_list_u8_t){NULL, 0};
    exports_working_work_free(work);
    shout((char *)ret->val.inline_.ptr, ret->val.inline_.len);
    return true;
}
