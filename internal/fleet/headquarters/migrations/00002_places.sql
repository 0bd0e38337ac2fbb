-- +goose Up

-- A log gets another site's name by `outlog sites split`, and leaves for another
-- headquarters by `outlog sites export`.
ALTER TABLE fleet_logs ADD COLUMN via TEXT NOT NULL DEFAULT ''; -- the site as whom its node asks, if it was split from that one
ALTER TABLE fleet_logs ADD COLUMN moved INTEGER NOT NULL DEFAULT 0 CONSTRAINT fleet_logs_moved CHECK (moved IN (0, 1)); -- 1: its place is at another headquarters, nothing is taken from it here

CREATE INDEX fleet_logs_name ON fleet_logs (name); -- the log that a question is about

-- +goose Down
SELECT 'what sites have sent is not taken down';
