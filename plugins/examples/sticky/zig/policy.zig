//! A balancer that sends work with equal keys to the same endpoint, and other work to the least
//! loaded one. It uses rendezvous hashing, so when an endpoint leaves, only its own keys move.

const std = @import("std");
const balancing = @import("balancing.zig");

const Endpoint = balancing.Endpoint;
const Load = balancing.Load;
const Slot = balancing.Slot;
const Work = balancing.Work;

const allocator = std.heap.wasm_allocator;

comptime {
    balancing.exportPolicy("sticky", Pool);
}

/// The parts of an endpoint that the policy keeps.
const Member = struct {
    id: u64,
    in_flight: u32,

    /// The highest score wins. All nodes agree on an endpoint's `id`, and so on a key's endpoint.
    fn score(member: Member, work: *const Work) u64 {
        if (work.key.get()) |key| {
            return std.hash.int(std.hash.int(key) ^ member.id);
        }
        return std.math.maxInt(u32) - member.in_flight;
    }
};

const Pool = struct {
    members: std.AutoArrayHashMapUnmanaged(Slot, Member) = .empty,

    pub fn deinit(pool: *Pool) void {
        pool.members.deinit(allocator);
    }

    pub fn put(pool: *Pool, endpoint: Endpoint) !void {
        const member: Member = .{ .id = endpoint.id, .in_flight = endpoint.load.total_in_flight };
        try pool.members.put(allocator, endpoint.slot, member);
    }

    pub fn update(pool: *Pool, slot: Slot, load: Load) void {
        const member = pool.members.getPtr(slot) orelse return;
        member.in_flight = load.total_in_flight;
    }

    pub fn remove(pool: *Pool, slot: Slot) void {
        _ = pool.members.swapRemove(slot);
    }

    /// Returns null if every endpoint is to be skipped. The work then waits.
    pub fn pick(pool: *const Pool, work: *const Work) ?Slot {
        var best: ?Slot = null;
        var best_score: u64 = 0;

        for (pool.members.keys(), pool.members.values()) |slot, member| {
            const score = member.score(work);
            if (best != null and score <= best_score) continue;
            if (std.mem.findScalar(Slot, work.skip.items(), slot) != null) continue;

            best = slot;
            best_score = score;
        }
        return best;
    }
};
