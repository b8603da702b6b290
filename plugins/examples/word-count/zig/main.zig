//! Counts the words on standard input, and prints the counts as JSON.

const std = @import("std");

pub fn main(init: std.process.Init) !void {
    const arena = init.arena.allocator();

    var stdin = std.Io.File.stdin().readerStreaming(init.io, &.{});
    const text = try stdin.interface.allocRemaining(arena, .unlimited);

    var words: usize = 0;
    var distinct: std.StringHashMapUnmanaged(void) = .empty;
    var tokens = std.mem.tokenizeAny(u8, text, " \t\r\n");
    while (tokens.next()) |word| {
        words += 1;
        try distinct.put(arena, word, {});
    }

    var stdout = std.Io.File.stdout().writerStreaming(init.io, &.{});
    const counts = .{ .words = words, .distinct = distinct.count() };
    try stdout.interface.print("{f}\n", .{std.json.fmt(counts, .{})});
}
