-- +goose Up

-- An event is a repeat only if its content matches too.
ALTER TABLE fleet_known ADD COLUMN content INTEGER NOT NULL DEFAULT 0; -- 64 bits of the SHA-256 of its content; 0: an older version imported it
ALTER TABLE fleet_known ADD COLUMN appended_at INTEGER NOT NULL DEFAULT 0; -- when the site appended it, by the site's clock

-- What a site reports about itself, and what headquarters knows to be missing.
ALTER TABLE fleet_logs ADD COLUMN unsent TEXT NOT NULL DEFAULT ''; -- ids of the oldest and the newest event that were not here then, if the node has named them
ALTER TABLE fleet_logs ADD COLUMN problems TEXT NOT NULL DEFAULT ''; -- the problems that the node last reported, as a JSON array; empty: it runs an older version, which reports none
ALTER TABLE fleet_logs ADD COLUMN lost INTEGER NOT NULL DEFAULT 0; -- how many unsent events have vanished from the end of the node's log
ALTER TABLE fleet_logs ADD COLUMN lost_ids TEXT NOT NULL DEFAULT ''; -- unsent, as it was then: if those events arrive after all, so have the others
ALTER TABLE fleet_logs ADD COLUMN dismissed INTEGER NOT NULL DEFAULT 0; -- how many missing events an operator has accepted
ALTER TABLE fleet_logs ADD COLUMN renamed INTEGER NOT NULL DEFAULT 0; -- events that got a new id, because another event had theirs
ALTER TABLE fleet_logs ADD COLUMN renamed_at INTEGER NOT NULL DEFAULT 0; -- when the last one did; 0 after an operator has dismissed the warning

-- The hub that headquarters runs itself. It is in the database so that every backup has it.
CREATE TABLE fleet_hub (
    id INTEGER PRIMARY KEY CONSTRAINT fleet_hub_one_row CHECK (id = 1), -- there is at most one row
    private_key BLOB NOT NULL, -- for TLS, as PKCS #8; tokens pin its public half
    url TEXT NOT NULL DEFAULT '', -- the address in the latest token, which is the default for the next
    plain INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_hub_plain CHECK (plain IN (0, 1)) -- 1: the hub last listened without TLS, so tokens get no pin
) STRICT;

-- The sites that may log in at that hub.
CREATE TABLE fleet_tokens (
    site TEXT NOT NULL PRIMARY KEY, -- its name
    hash BLOB CONSTRAINT fleet_tokens_hash CHECK (length(hash) = 32), -- SHA-256 of its secret; NULL: revoked
    changed_at INTEGER NOT NULL, -- when the token was made or revoked
    revision INTEGER NOT NULL CONSTRAINT fleet_tokens_revision UNIQUE -- rises with each change to this table, so the running hub finds it
) STRICT, WITHOUT ROWID;

-- +goose Down
SELECT 'what sites have sent is not taken down';
