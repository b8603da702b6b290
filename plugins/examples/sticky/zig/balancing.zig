//! Bindings of `quorate:balancer/balancing@0.3.0`, for a policy without configuration, optional
//! inputs or saved state. `wit-bindgen` has no generator for Zig.
//!
//! The canonical ABI lays out a record as C does, and a variant as a tag followed by a union. So
//! each type here is an `extern struct` with the fields of the WIT type, in their order.

const std = @import("std");

const interface = "quorate:balancer/balancing@0.3.0";
const allocator = std.heap.wasm_allocator;

/// The schema of this policy's snapshots, which are empty.
const schema: u32 = 1;

pub fn List(comptime T: type) type {
    return extern struct {
        pointer: [*]const T,
        length: usize,

        const empty = of(&.{});

        fn of(slice: []const T) @This() {
            return .{ .pointer = slice.ptr, .length = slice.len };
        }

        pub fn items(list: @This()) []const T {
            return list.pointer[0..list.length];
        }
    };
}

pub fn Option(comptime T: type) type {
    return extern struct {
        is_some: bool,
        value: T,

        pub fn get(option: @This()) ?T {
            return if (option.is_some) option.value else null;
        }
    };
}

pub const Slot = u32;
pub const String = List(u8);
pub const Labels = List(extern struct { name: String, value: String });

pub const Load = extern struct {
    in_flight: u32,
    total_in_flight: u32,
    latency_us: u64,
    success_ppm: u32,
};

pub const Report = extern struct {
    values: List(extern struct { name: String, value: Option(f64) }),
    at_ms: u64,
    stale: bool,
};

pub const Endpoint = extern struct {
    slot: Slot,
    id: u64,
    name: String,
    labels: Labels,
    node_labels: Labels,
    weight: u32,
    capacity: u32,
    local: bool,
    load: Load,
    metrics: Option(Report),
};

pub const Work = extern struct {
    kind: enum(u8) { call, task },
    key: Option(u64),
    cost: u32,
    size: u64,
    priority: u8,
    attempt: u32,
    labels: Labels,
    headers: Labels,
    attributes: Labels,
    prefix: List(u64),
    skip: List(Slot),
    now_ms: u64,
};

const LoadUpdate = extern struct { slot: Slot, load: Load };

const Descriptor = extern struct { name: String, state_schema: u32, reads_schemas: List(u32) };

const Inputs = extern struct {
    metrics: bool = false,
    labels: List(String) = .empty,
    headers: List(String) = .empty,
    attributes: List(String) = .empty,
    recorded: List(String) = .empty,
    prefix_fields: List(String) = .empty,
    ignored_keys: List(String) = .empty,
    prefix_blocks: u32 = 0,
    block_bytes: u32 = 0,
};

const Decision = extern struct {
    tag: enum(u8) { endpoint, wait, reject },
    slot: Slot = 0,
    /// The rest of a `rejection`, which these bindings never return.
    unused: [4]u32 = @splat(0),
};

const Snapshot = extern struct { schema: u32, applied: u64, body: List(u8) };

const Fault = extern struct {
    tag: enum(u8) { invalid, unsupported_schema, over_budget, unavailable, internal },
    value: extern union { message: String, schema: u32, delay_ms: u64 },
};

fn Result(comptime T: type) type {
    return extern struct {
        is_error: bool,
        value: extern union { ok: T, fault: Fault },

        fn ok(value: T) @This() {
            return .{ .is_error = false, .value = .{ .ok = value } };
        }

        fn failed(fault: Fault) @This() {
            return .{ .is_error = true, .value = .{ .fault = fault } };
        }
    };
}

/// The host's number for a pool.
const Handle = u32;

extern "[export]quorate:balancer/balancing@0.3.0" fn @"[resource-new]pool"(pool: *anyopaque) Handle;

/// Holds the arguments of one call.
var arguments: std.heap.ArenaAllocator = .init(allocator);

fn freeArguments() void {
    _ = arguments.reset(.retain_capacity);
}

/// The host calls this to make room for arguments.
export fn cabi_realloc(old: ?[*]const u8, old_size: usize, alignment: usize, size: usize) [*]u8 {
    if (size == 0) return @ptrFromInt(alignment);

    const new = arguments.allocator().rawAlloc(size, .fromByteUnits(alignment), 0) orelse @trap();
    if (old) |bytes| @memcpy(new, bytes[0..@min(old_size, size)]);
    return new;
}

/// Moves a result to static memory, where the host reads it after the call.
fn returned(comptime T: type, value: T) *const T {
    const area = struct {
        var result: T = undefined;
    };
    area.result = value;
    return &area.result;
}

/// Exports a policy. `Pool` needs default values, and the methods `put`, `update`, `remove`, `pick`
/// and `deinit`. They must copy any string or list that they keep.
pub fn exportPolicy(comptime name: []const u8, comptime Pool: type) void {
    const functions = Exports(name, Pool);
    for (.{
        .{ "describe", &functions.describe },
        .{ "[static]pool.open", &functions.open },
        .{ "[static]pool.restore", &functions.restore },
        .{ "[method]pool.wanted-inputs", &functions.wantedInputs },
        .{ "[method]pool.set-entry-labels", &functions.ignoreList },
        .{ "[method]pool.put", &functions.put },
        .{ "[method]pool.update", &functions.update },
        .{ "[method]pool.remove", &functions.remove },
        .{ "[method]pool.pick", &functions.pick },
        .{ "[method]pool.observe", &functions.ignoreList },
        .{ "[method]pool.save", &functions.save },
        .{ "[dtor]pool", &functions.destroy },
    }) |entry| {
        @export(entry[1], .{ .name = interface ++ "#" ++ entry[0] });
    }
}

/// Arguments arrive flattened, so a list is a pointer and a length.
fn Exports(comptime name: []const u8, comptime Pool: type) type {
    return struct {
        const Opened = Result(Handle);

        fn describe() callconv(.c) *const Descriptor {
            return returned(Descriptor, .{
                .name = .of(name),
                .state_schema = schema,
                .reads_schemas = .of(&.{schema}),
            });
        }

        fn open(_: [*]const u8, config_length: usize, _: u64) callconv(.c) *const Opened {
            defer freeArguments();
            if (config_length > 0) {
                const message: String = .of(name ++ " takes no configuration");
                const fault: Fault = .{ .tag = .invalid, .value = .{ .message = message } };
                return returned(Opened, .failed(fault));
            }

            const pool = allocator.create(Pool) catch @trap();
            pool.* = .{};
            return returned(Opened, .ok(@"[resource-new]pool"(pool)));
        }

        fn restore(
            config: [*]const u8,
            config_length: usize,
            seed: u64,
            prior_schema: u32,
            _: u64,
            _: [*]const u8,
            _: usize,
        ) callconv(.c) *const Opened {
            if (prior_schema == schema) return open(config, config_length, seed);

            freeArguments();
            return returned(Opened, .failed(.{
                .tag = .unsupported_schema,
                .value = .{ .schema = prior_schema },
            }));
        }

        fn wantedInputs(_: *Pool) callconv(.c) *const Inputs {
            return returned(Inputs, .{});
        }

        fn ignoreList(_: *Pool, _: *const anyopaque, _: usize) callconv(.c) void {
            freeArguments();
        }

        fn put(pool: *Pool, endpoints: [*]const Endpoint, count: usize) callconv(.c) void {
            defer freeArguments();
            for (endpoints[0..count]) |endpoint| pool.put(endpoint) catch @trap();
        }

        fn update(pool: *Pool, updates: [*]const LoadUpdate, count: usize) callconv(.c) void {
            defer freeArguments();
            for (updates[0..count]) |change| pool.update(change.slot, change.load);
        }

        fn remove(pool: *Pool, slots: [*]const Slot, count: usize) callconv(.c) void {
            defer freeArguments();
            for (slots[0..count]) |slot| pool.remove(slot);
        }

        /// More than 16 flat arguments arrive as one record in memory.
        const PickArguments = extern struct { pool: *Pool, work: Work };

        fn pick(given: *const PickArguments) callconv(.c) *const Decision {
            defer freeArguments();
            if (given.pool.pick(&given.work)) |slot| {
                return returned(Decision, .{ .tag = .endpoint, .slot = slot });
            }
            return returned(Decision, .{ .tag = .wait });
        }

        fn save(_: *Pool) callconv(.c) *const Result(Snapshot) {
            const snapshot: Snapshot = .{ .schema = schema, .applied = 0, .body = .empty };
            return returned(Result(Snapshot), .ok(snapshot));
        }

        fn destroy(pool: *Pool) callconv(.c) void {
            pool.deinit();
            allocator.destroy(pool);
        }
    };
}
