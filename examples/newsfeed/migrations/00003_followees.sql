-- +goose Up

-- Whom a user follows, for the page.
CREATE INDEX follows_follower ON follows (follower_id);

-- +goose Down
DROP INDEX follows_follower;
