// An order as a durable workflow: charges, ships each item in a child task, and awaits approval.
// Each function returns false, and fills in `err`, if it fails.

#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "agent.h"

enum { ITEMS_MAX = 100 };

void exports_working_describe(exports_working_descriptor_t *ret) {
    agent_string_dup(&ret->name, "order");
    ret->capabilities = (agent_list_string_t){malloc(2 * sizeof(agent_string_t)), 2};
    agent_string_dup(&ret->capabilities.ptr[0], "order");
    agent_string_dup(&ret->capabilities.ptr[1], "ship");
}

#define TEXT(text) (&(agent_string_t){(uint8_t *)(text), strlen(text)})
#define BYTES(text) ((agent_list_u8_t){(uint8_t *)(text), strlen(text)})

static bool invalid(types_fault_t *err, const void *reason, size_t length) {
    err->tag = TYPES_FAULT_INVALID;
    agent_string_dup_n(&err->val.invalid, reason, length);
    return false;
}

// A step that stands in for a request to a payment service.
static bool pay(const char *name, types_fault_t *err) {
    journal_option_outcome_t recorded;
    if (!journal_begin_step(TEXT(name), &recorded, err)) return false;
    if (recorded.is_some) {
        journal_option_outcome_free(&recorded);
        return true;
    }
    agent_string_t key;
    if (!journal_key(TEXT(name), &key, err)) return false;
    printf("paying with key %.*s\n", (int)key.len, key.ptr);
    agent_string_free(&key);
    journal_outcome_t paid = {JOURNAL_OUTCOME_SUCCEEDED, {.succeeded = BYTES("paid")}};
    return journal_end_step(TEXT(name), &paid, err);
}

static bool ship_all(char *items, journal_list_outcome_t *outcomes, types_fault_t *err) {
    char names[ITEMS_MAX][16];
    agent_string_t parts[ITEMS_MAX];
    size_t count = 0;
    for (char *item = strtok(items, ","); item; item = strtok(NULL, ","), count++) {
        if (count == ITEMS_MAX) return invalid(err, "too many items", strlen("too many items"));
        snprintf(names[count], sizeof names[count], "ship/%zu", count);
        parts[count] = *TEXT(names[count]);
        if (!journal_spawn(&parts[count], TEXT("ship"), &BYTES(item), NULL, err)) return false;
    }
    return journal_all(&(agent_list_string_t){parts, count}, outcomes, err);
}

static bool approve(journal_list_outcome_t shipped, FILE *result, types_fault_t *err) {
    for (size_t i = 0; i < shipped.len; i++) {
        journal_outcome_t *it = &shipped.ptr[i];
        if (it->tag == JOURNAL_OUTCOME_FAILED) return invalid(err, it->val.failed.ptr, it->val.failed.len);
    }
    agent_option_list_u8_t approval;
    if (!journal_signal(TEXT("approval"), &(uint64_t){86400000}, &approval, err)) return false;
    if (!approval.is_some) {
        fputs("refunded", result);
        return pay("refund", err);
    }
    agent_option_list_u8_free(&approval);
    for (size_t i = 0; i < shipped.len; i++) {
        agent_list_u8_t line = shipped.ptr[i].val.succeeded;
        fprintf(result, "%s%.*s", i ? "\n" : "", (int)line.len, line.ptr);
    }
    return journal_sleep(TEXT("cool-off"), 100, err);
}

static bool order(char *items, FILE *result, types_fault_t *err) {
    journal_list_outcome_t shipped;
    if (!pay("charge", err) || !ship_all(items, &shipped, err)) return false;
    bool ok = approve(shipped, result, err);
    journal_list_outcome_free(&shipped);
    return ok;
}

bool exports_working_handle(exports_working_work_t *work, exports_working_payload_t *ret,
                            exports_working_fault_t *err) {
    if (work->input.tag != EXPORTS_WORKING_PAYLOAD_INLINE) {
        exports_working_work_free(work);
        return invalid(err, "send the items inline", strlen("send the items inline"));
    }
    char *text = strndup((char *)work->input.val.inline_.ptr, work->input.val.inline_.len);
    bool ships = work->capability.len == 4 && memcmp(work->capability.ptr, "ship", 4) == 0;
    exports_working_work_free(work);

    char *bytes;
    size_t length;
    FILE *result = open_memstream(&bytes, &length);
    bool ok = ships ? fprintf(result, "shipped %s", text) > 0 : order(text, result, err);
    fclose(result);
    free(text);
    if (!ok) {
        free(bytes);
        return false;
    }
    *ret = (exports_working_payload_t){EXPORTS_WORKING_PAYLOAD_INLINE, {.inline_ = {(uint8_t *)bytes, length}}};
    return true;
}
