-- +goose Up

CREATE TABLE shipments (
    order_id TEXT NOT NULL PRIMARY KEY, -- what was sent
    address TEXT NOT NULL CONSTRAINT shipments_address CHECK (address <> '') -- and where
) STRICT;
