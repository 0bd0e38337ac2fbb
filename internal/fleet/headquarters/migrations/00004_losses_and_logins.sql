-- +goose Up

-- Lost events are counted.
ALTER TABLE fleet_logs ADD COLUMN backlog INTEGER NOT NULL DEFAULT -1; -- how many events the node last had to send; -1: it runs an older version, which gives only positions
ALTER TABLE fleet_logs ADD COLUMN backlog_ids TEXT NOT NULL DEFAULT ''; -- their ids, separated by spaces; of a long backlog, those at both ends
ALTER TABLE fleet_logs ADD COLUMN returned INTEGER NOT NULL DEFAULT -1; -- how many of them other logs have brought; -1: not counted since the node's last request
ALTER TABLE fleet_logs ADD COLUMN pruned INTEGER NOT NULL DEFAULT -1; -- how many events the node had pruned that were not here when this log began; -1: only missing_after and missing_through are known
ALTER TABLE fleet_logs ADD COLUMN captures INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_logs_captures CHECK (captures IN (0, 1)); -- 1: the node captures tables
ALTER TABLE fleet_logs ADD COLUMN gap TEXT NOT NULL DEFAULT '' CONSTRAINT fleet_logs_gap CHECK (gap IN ('', 'capture', 'restore', 'earlier')); -- why an unknown number of events may be missing after its end, or for 'earlier' before its beginning; empty: none are, or an operator has accepted it
ALTER TABLE fleet_logs ADD COLUMN taken_rows INTEGER NOT NULL DEFAULT 0; -- how many of the events that it has brought first came from rows of an outbox, which can come again

-- The time during which headquarters was down is not a site's silence.
ALTER TABLE fleet_logs ADD COLUMN quiet_from INTEGER NOT NULL DEFAULT 0; -- seen_at plus the time for which headquarters has been down since; 0: it has not been

-- Each site has its own address, and may have a second token.
ALTER TABLE fleet_hub ADD COLUMN no_pin INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_hub_no_pin CHECK (no_pin IN (0, 1)); -- 1: tokens for url get no pin
ALTER TABLE fleet_tokens ADD COLUMN url TEXT NOT NULL DEFAULT ''; -- the address in its latest token; empty: an older version made that
ALTER TABLE fleet_tokens ADD COLUMN no_pin INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_tokens_no_pin CHECK (no_pin IN (0, 1)); -- 1: its tokens get no pin
ALTER TABLE fleet_tokens ADD COLUMN next_hash BLOB CONSTRAINT fleet_tokens_next_hash CHECK (length(next_hash) = 32); -- of a token that replaces hash at its first login; NULL: there is none

-- The tokens that were replaced or revoked. A login with one of them proves which site it is from.
CREATE TABLE fleet_old_tokens (
    site TEXT NOT NULL, -- as in fleet_tokens
    hash BLOB NOT NULL, -- SHA-256 of the secret
    rejected_at INTEGER NOT NULL DEFAULT 0, -- when it was last used; 0: not since the site's last valid login
    address TEXT NOT NULL DEFAULT '', -- from where
    PRIMARY KEY (site, hash)
) STRICT, WITHOUT ROWID;

-- All other rejected logins, for the latest 50 names.
CREATE TABLE fleet_rejections (
    name TEXT NOT NULL PRIMARY KEY, -- that the client gave, which proves nothing; empty: it gave none
    address TEXT NOT NULL, -- of its last attempt
    attempts INTEGER NOT NULL, -- how many were rejected
    rejected_at INTEGER NOT NULL -- when the last one was
) STRICT, WITHOUT ROWID;

-- What headquarters knows about its own database.
CREATE TABLE fleet_state (
    id INTEGER PRIMARY KEY CONSTRAINT fleet_state_one_row CHECK (id = 1), -- 1
    file TEXT NOT NULL DEFAULT '', -- the file in which it last ran; a copy is another file
    opened_at INTEGER, -- when the hub first listened; NULL: never; 0: under an older version
    alive_at INTEGER NOT NULL DEFAULT 0, -- when it last ran, to within a minute; 0: unknown
    restored_at INTEGER NOT NULL DEFAULT 0, -- when it last found that it runs on a backup; 0: never
    confirmed INTEGER NOT NULL DEFAULT 1 CONSTRAINT fleet_state_confirmed CHECK (confirmed IN (0, 1)) -- 0: no operator has checked the tokens since then
) STRICT;

INSERT INTO fleet_state (id, opened_at) VALUES (1, (SELECT 0 FROM fleet_hub));

-- +goose Down
SELECT 'what sites have sent is not taken down';
