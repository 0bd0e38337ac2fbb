-- +goose Up

-- schema.sql explains the columns.
ALTER TABLE outlog_consumers ADD COLUMN has_endings INTEGER NOT NULL DEFAULT 0;
ALTER TABLE outlog_parked ADD COLUMN reacted INTEGER NOT NULL DEFAULT 0;
