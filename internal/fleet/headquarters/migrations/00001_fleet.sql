-- +goose Up

-- The logs of all sites that headquarters takes events from. A site has one; a second one
-- appears when its directory was copied or restored, or when headquarters was.
CREATE TABLE fleet_logs (
    number INTEGER PRIMARY KEY, -- in the order in which they began here
    site TEXT NOT NULL CONSTRAINT fleet_logs_site CHECK (site <> ''), -- as the subject names it, which credentials guarantee
    name TEXT NOT NULL CONSTRAINT fleet_logs_name CHECK (name <> ''), -- random, made by the node for this log
    log_id TEXT NOT NULL, -- outlog_meta.log_id of the node: the same in a copy
    host TEXT NOT NULL, -- machine and database file, as the node last said
    first_seq INTEGER NOT NULL, -- number of its first event here
    last_seq INTEGER NOT NULL, -- number of its last event, first_seq - 1 for none: the next request has to go on there
    event_id TEXT NOT NULL DEFAULT '', -- its last event, by the id that the node gave it
    position INTEGER NOT NULL DEFAULT 0, -- that event's position in the node's log
    through INTEGER NOT NULL DEFAULT 0, -- highest position taken
    taken INTEGER NOT NULL DEFAULT 0, -- events that came in here first
    known INTEGER NOT NULL DEFAULT 0, -- events that another log had brought
    missing_after INTEGER NOT NULL DEFAULT 0, -- the node's events after this position, up to missing_through, were pruned there
    missing_through INTEGER NOT NULL DEFAULT 0, -- before headquarters had them; 0: none
    before_event_id TEXT NOT NULL DEFAULT '', -- last event of the log before this one, until this one has brought it too
    parted INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_logs_parted CHECK (parted IN (0, 1)), -- 1: it has events that the log before it lacks, and lacks some of that one
    refused_id TEXT NOT NULL DEFAULT '', -- the event that was refused last
    refused TEXT NOT NULL DEFAULT '', -- why
    held INTEGER NOT NULL DEFAULT 0, -- how many events the node has set aside because they were refused, and behind such ones
    head INTEGER NOT NULL DEFAULT 0, -- highest position of the node's log, as the node last said
    waits_since INTEGER NOT NULL DEFAULT 0, -- when the oldest event that was not here then was appended, 0: there was none
    began_at INTEGER NOT NULL, -- when it began here
    seen_at INTEGER NOT NULL, -- when the node last asked
    CONSTRAINT fleet_logs_unique UNIQUE (site, name)
) STRICT;

-- Every event that has come in, also those that the log here has pruned: this is what makes
-- it come in once, whatever is copied or restored.
CREATE TABLE fleet_known (
    event_id BLOB NOT NULL PRIMARY KEY CONSTRAINT fleet_known_event_id CHECK (length(event_id) = 16), -- the event's ULID as bytes
    log INTEGER NOT NULL -- fleet_logs.number of the log that brought it
) STRICT, WITHOUT ROWID;

-- +goose Down
SELECT 'what sites have sent is not taken down';
