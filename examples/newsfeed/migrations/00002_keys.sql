-- +goose Up

-- The idempotency keys of posts. A key outlives its post, so that a late repeat cannot bring it back.
CREATE TABLE post_keys (
    key TEXT NOT NULL PRIMARY KEY, -- chosen by the client
    request BLOB NOT NULL, -- SHA-256 of the author and the body
    post_id INTEGER NOT NULL, -- the post that the first request has stored
    created_at INTEGER NOT NULL -- that post's, in microseconds UTC
) STRICT, WITHOUT ROWID;

-- +goose Down
DROP TABLE post_keys;
