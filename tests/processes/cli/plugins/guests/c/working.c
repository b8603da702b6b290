// An agent that uses the standard library. The input selects what it does.

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "agent.h"

void exports_working_describe(exports_working_descriptor_t *ret) {
    agent_string_dup(&ret->name, "probe");
    ret->capabilities = (agent_list_string_t){malloc(sizeof(agent_string_t)), 1};
    agent_string_dup(&ret->capabilities.ptr[0], "probe");
}

bool exports_working_handle(exports_working_work_t *work, exports_working_payload_t *ret,
                            exports_working_fault_t *err) {
    char *command = strndup((char *)work->input.val.inline_.ptr, work->input.val.inline_.len);
    char reply[64] = "done";
    if (strcmp(command, "print") == 0) {
        printf("printed first\n");
        printf("printed second\n");
        fprintf(stderr, "logged\n");
    } else if (strcmp(command, "now") == 0) {
        snprintf(reply, sizeof reply, "%lld", (long long)time(NULL));
    } else if (strcmp(command, "env") == 0) {
        snprintf(reply, sizeof reply, "%s", getenv("COLOUR"));
    } else if (strcmp(command, "random") == 0) {
        snprintf(reply, sizeof reply, "%d", rand());
    } else {
        assert(!"out of biscuits");
    }
    free(command);
    exports_working_work_free(work);
    ret->tag = EXPORTS_WORKING_PAYLOAD_INLINE;
    ret->val.inline_ = (agent_list_u8_t){(uint8_t *)strdup(reply), strlen(reply)};
    return true;
}
