-- Headquarters (package headquarters), in the log of `outlog run --collect`.
-- This file is for reading, and continues the schema.sql in the repository's root.

-- The logs of all sites that headquarters imports events from. A site has one; a second one
-- appears when its directory was copied or restored, or when headquarters was.
CREATE TABLE fleet_logs (
    -- in the order in which they began here
    number INTEGER PRIMARY KEY,
    -- as the subject names it, which credentials guarantee
    site TEXT NOT NULL CONSTRAINT fleet_logs_site CHECK (site <> ''),
    -- random, made by the node for this log
    name TEXT NOT NULL CONSTRAINT fleet_logs_name CHECK (name <> ''),
    -- outlog_meta.log_id of the node: the same in a copy
    log_id TEXT NOT NULL,
    -- machine and database file, as the node last said
    host TEXT NOT NULL,
    -- number of its first event here
    first_seq INTEGER NOT NULL,
    -- number of its last event, first_seq - 1 for none: the next request has to go on there
    last_seq INTEGER NOT NULL,
    -- its last event, by the id that the node gave it
    event_id TEXT NOT NULL DEFAULT '',
    -- that event's position in the node's log
    position INTEGER NOT NULL DEFAULT 0,
    -- highest position imported
    through INTEGER NOT NULL DEFAULT 0,
    -- events that came in here first
    taken INTEGER NOT NULL DEFAULT 0,
    -- events that another log had brought
    known INTEGER NOT NULL DEFAULT 0,
    -- the node's events after this position, up to missing_through, were pruned there
    missing_after INTEGER NOT NULL DEFAULT 0,
    -- before headquarters had them; 0: none
    missing_through INTEGER NOT NULL DEFAULT 0,
    -- last event of the log before this one, until this one has brought it too
    before_event_id TEXT NOT NULL DEFAULT '',
    -- 1: it has events that the log before it lacks, and lacks some of that one
    parted INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_logs_parted CHECK (parted IN (0, 1)),
    -- the event that was refused last
    refused_id TEXT NOT NULL DEFAULT '',
    -- why
    refused TEXT NOT NULL DEFAULT '',
    -- how many events the node has set aside because they were refused, or are blocked by a refused one
    held INTEGER NOT NULL DEFAULT 0,
    -- highest position of the node's log, as the node last said
    head INTEGER NOT NULL DEFAULT 0,
    -- when the oldest event that was not here then was appended, 0: there was none
    waits_since INTEGER NOT NULL DEFAULT 0,
    -- when it began here
    began_at INTEGER NOT NULL,
    -- when the node last asked
    seen_at INTEGER NOT NULL,
    -- the site name that its node still uses, if it was split from that one
    via TEXT NOT NULL DEFAULT '',
    -- 1: its cursor is at another headquarters, nothing is imported from it here
    moved INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_logs_moved CHECK (moved IN (0, 1)),
    -- ids of the oldest and the newest event that were not here then, if the node has named them
    unsent TEXT NOT NULL DEFAULT '',
    -- the problems that the node last reported, as a JSON array; empty: it runs an older version, which reports none
    problems TEXT NOT NULL DEFAULT '',
    -- how many unsent events have vanished from the end of the node's log
    lost INTEGER NOT NULL DEFAULT 0,
    -- unsent, as it was then: if those events arrive after all, so have the others
    lost_ids TEXT NOT NULL DEFAULT '',
    -- how many missing events an operator has accepted
    dismissed INTEGER NOT NULL DEFAULT 0,
    -- events that got a new id, because another event had theirs
    renamed INTEGER NOT NULL DEFAULT 0,
    -- when the last one did; 0 after an operator has dismissed the warning
    renamed_at INTEGER NOT NULL DEFAULT 0,
    -- how many events the node last had to send; -1: it runs an older version, which gives only positions
    backlog INTEGER NOT NULL DEFAULT -1,
    -- their ids, separated by spaces; of a long backlog, those at both ends
    backlog_ids TEXT NOT NULL DEFAULT '',
    -- how many of them other logs have brought; -1: not counted since the node's last request
    returned INTEGER NOT NULL DEFAULT -1,
    -- how many events the node had pruned that were not here when this log began; -1: only missing_after and
    -- missing_through are known
    pruned INTEGER NOT NULL DEFAULT -1,
    -- 1: the node captures tables
    captures INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_logs_captures CHECK (captures IN (0, 1)),
    -- why an unknown number of events may be missing after its end, or for 'earlier' before its beginning; empty: none
    -- are, or an operator has accepted it
    gap TEXT NOT NULL DEFAULT '' CONSTRAINT fleet_logs_gap CHECK (gap IN ('', 'capture', 'restore', 'earlier')),
    -- how many of the events that it has brought first came from rows of an outbox, which can come again
    taken_rows INTEGER NOT NULL DEFAULT 0,
    -- seen_at plus the time for which headquarters has been down since; 0: it has not been
    quiet_from INTEGER NOT NULL DEFAULT 0,
    CONSTRAINT fleet_logs_unique UNIQUE (site, name)
) STRICT;
-- the log that a request is about
CREATE INDEX fleet_logs_name ON fleet_logs (name);

-- Every event that has come in, also those that the log here has pruned: this is what makes
-- it come in once, whatever is copied or restored.
CREATE TABLE fleet_known (
    -- the event's ULID as bytes
    event_id BLOB NOT NULL PRIMARY KEY CONSTRAINT fleet_known_event_id CHECK (length(event_id) = 16),
    -- fleet_logs.number of the log that brought it
    log INTEGER NOT NULL,
    -- 64 bits of the SHA-256 of its content; 0: an older version imported it
    content INTEGER NOT NULL DEFAULT 0,
    -- when the site appended it, by the site's clock
    appended_at INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

-- The hub that headquarters runs itself. It is in the database so that every backup has it.
CREATE TABLE fleet_hub (
    -- there is at most one row
    id INTEGER PRIMARY KEY CONSTRAINT fleet_hub_one_row CHECK (id = 1),
    -- for TLS, as PKCS #8; tokens pin its public half
    private_key BLOB NOT NULL,
    -- the address that was last given for a token, which is the default for a new site
    url TEXT NOT NULL DEFAULT '',
    -- 1: the hub last listened without TLS, so tokens get no pin
    plain INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_hub_plain CHECK (plain IN (0, 1)),
    -- 1: tokens for url get no pin
    no_pin INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_hub_no_pin CHECK (no_pin IN (0, 1))
) STRICT;

-- The sites that may log in at that hub.
CREATE TABLE fleet_tokens (
    -- its name
    site TEXT NOT NULL PRIMARY KEY,
    -- SHA-256 of its secret; NULL: revoked
    hash BLOB CONSTRAINT fleet_tokens_hash CHECK (length(hash) = 32),
    -- when the token was made or revoked
    changed_at INTEGER NOT NULL,
    -- rises with each change to this table, so the running hub finds it
    revision INTEGER NOT NULL CONSTRAINT fleet_tokens_revision UNIQUE,
    -- the address in its latest token; empty: an older version made that
    url TEXT NOT NULL DEFAULT '',
    -- 1: its tokens get no pin
    no_pin INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_tokens_no_pin CHECK (no_pin IN (0, 1)),
    -- of a token that replaces hash at its first login; NULL: there is none
    next_hash BLOB CONSTRAINT fleet_tokens_next_hash CHECK (length(next_hash) = 32)
) STRICT, WITHOUT ROWID;

-- The tokens that were replaced or revoked. A login with one of them proves which site it is from.
CREATE TABLE fleet_old_tokens (
    -- as in fleet_tokens
    site TEXT NOT NULL,
    -- SHA-256 of the secret
    hash BLOB NOT NULL,
    -- when it was last used; 0: not since the site's last valid login
    rejected_at INTEGER NOT NULL DEFAULT 0,
    -- from where
    address TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (site, hash)
) STRICT, WITHOUT ROWID;

-- All other rejected logins, for the latest 50 names.
CREATE TABLE fleet_rejections (
    -- that the client gave, which proves nothing; empty: it gave none
    name TEXT NOT NULL PRIMARY KEY,
    -- of its last attempt
    address TEXT NOT NULL,
    -- how many were rejected
    attempts INTEGER NOT NULL,
    -- when the last one was
    rejected_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- What headquarters knows about its own database.
CREATE TABLE fleet_state (
    -- 1
    id INTEGER PRIMARY KEY CONSTRAINT fleet_state_one_row CHECK (id = 1),
    -- the file in which it last ran; a copy is another file
    file TEXT NOT NULL DEFAULT '',
    -- when the hub first listened; NULL: never; 0: under an older version
    opened_at INTEGER,
    -- when it last ran, to within a minute; 0: unknown
    alive_at INTEGER NOT NULL DEFAULT 0,
    -- when it last found that it runs on a backup; 0: never
    restored_at INTEGER NOT NULL DEFAULT 0,
    -- 0: no operator has checked the tokens since then
    confirmed INTEGER NOT NULL DEFAULT 1 CONSTRAINT fleet_state_confirmed CHECK (confirmed IN (0, 1))
) STRICT;

INSERT INTO fleet_state (id, opened_at) VALUES (1, (SELECT 0 FROM fleet_hub));
