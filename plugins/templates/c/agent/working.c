// An agent that converts text to upper case. Implements wit/deps/agent/working.wit.
// The build generates agent.h. This code frees its arguments, and the host owns its results.

#include <stdlib.h>
#include <string.h>

#include "agent.h"
#include "shout.h"

void exports_working_describe(exports_working_descriptor_t *ret) {
    agent_string_dup(&ret->name, "my-plugin");
    ret->capabilities = (agent_list_string_t){malloc(sizeof(agent_string_t)), 1};
    agent_string_dup(&ret->capabilities.ptr[0], "shout");
}

// A large input arrives as a reference to a blob. This replaces the reference by the content.
static bool read_input(exports_working_payload_t *input, exports_working_fault_t *err) {
    if (input->tag == EXPORTS_WORKING_PAYLOAD_INLINE) return true;

    blobs_own_reader_t reader;
    if (!blobs_static_reader_open(&input->val.blob.f0, &reader, err)) return false;
    size_t size = blobs_method_reader_size(blobs_borrow_reader(reader));
    exports_working_payload_free(input);
    input->tag = EXPORTS_WORKING_PAYLOAD_INLINE;
    agent_list_u8_t *bytes = &input->val.inline_;
    *bytes = (agent_list_u8_t){malloc(size), 0};

    agent_list_u8_t part;
    while (bytes->len < size &&
           blobs_method_reader_read(blobs_borrow_reader(reader), 1 << 20, &part, err)) {
        memcpy(bytes->ptr + bytes->len, part.ptr, part.len);
        bytes->len += part.len;
        agent_list_u8_free(&part);
    }
    blobs_reader_drop_own(reader);
    return bytes->len == size;
}

bool exports_working_handle(exports_working_work_t *work, exports_working_payload_t *ret,
                            exports_working_fault_t *err) {
    if (!read_input(&work->input, err)) {
        exports_working_work_free(work);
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
