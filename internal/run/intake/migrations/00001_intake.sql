-- +goose Up

-- Where the intake stands in each source.
CREATE TABLE intake_sources (
    name TEXT NOT NULL PRIMARY KEY CONSTRAINT intake_sources_name CHECK (name <> ''), -- the source: for a SQLite file its path
    number INTEGER NOT NULL, -- number of the last row taken, 0 for none
    key TEXT NOT NULL, -- that row's event_id. If the row at this number has another one, the source is read again from its beginning
    updated_at INTEGER NOT NULL -- when this row last changed
) STRICT, WITHOUT ROWID;

-- Every event that has come in, also those that the log has pruned: this is what
-- makes a row come in once, however often and under whatever number it is read.
CREATE TABLE intake_known (
    event_id BLOB NOT NULL PRIMARY KEY CONSTRAINT intake_known_event_id CHECK (length(event_id) = 16) -- the event's ULID as bytes
) STRICT, WITHOUT ROWID;

-- Rows that are not in the log: they cannot be events, or wait for such a row of
-- their aggregate.
--
--   state     dead       cannot be an event: a person redrives or discards it
--             blocked    an earlier row of its aggregate is held
--             retrying   a person asked for another try
--             discarded  a person gave it up; the row stays as history
CREATE TABLE intake_held (
    id INTEGER PRIMARY KEY, -- the order in which the rows were read
    event_id TEXT NOT NULL CONSTRAINT intake_held_event_id UNIQUE, -- the ULID that the event has, or would have
    source TEXT NOT NULL, -- intake_sources.name
    number INTEGER NOT NULL, -- the row's number in its source
    key TEXT NOT NULL, -- the row's event_id in its source
    aggregate_type TEXT NOT NULL, -- as far as the row names it
    aggregate_id TEXT NOT NULL, -- as far as the row names it
    type TEXT NOT NULL, -- as far as the row names it
    row BLOB NOT NULL, -- the row as JSON
    state TEXT NOT NULL CONSTRAINT intake_held_state CHECK (state IN ('dead', 'blocked', 'retrying', 'discarded')), -- see above
    reason TEXT NOT NULL DEFAULT '', -- why it cannot be an event; for a discarded one what the person said
    held_at INTEGER NOT NULL -- when it was read
) STRICT;
-- Whether an aggregate has a row that is held, and the next one of it.
CREATE INDEX intake_held_aggregate ON intake_held (aggregate_id, aggregate_type, id) WHERE state <> 'discarded';

-- Events that programs have posted. The event's ULID cannot be made from their id, as
-- that of a row can: a program that posts again may give another time.
CREATE TABLE intake_posted (
    key BLOB NOT NULL PRIMARY KEY CONSTRAINT intake_posted_key CHECK (length(key) = 16), -- first half of the SHA-256 of the event's source and id
    event_id TEXT NOT NULL, -- the event in the log
    received_at INTEGER NOT NULL -- when it was first posted
) STRICT, WITHOUT ROWID;

-- +goose Down
SELECT 'the intake is not taken down';
