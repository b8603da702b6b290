"""SQLite, which needs no socket."""

import sqlite3

from programs.observe import Given, Values, attempt


def sqlite_in_memory(given: Given) -> Values:
    connection = sqlite3.connect(":memory:")
    connection.execute("create table notes (id integer primary key, text)")
    connection.executemany("insert into notes (text) values (?)", [[it] for it in given.texts()])
    yield connection.execute("select id, length(text) from notes order by text, id").fetchall()
    yield attempt(connection.execute, "insert into notes values (1, '')")
    connection.close()
