-- +goose Up

CREATE TABLE orders (
    id TEXT NOT NULL PRIMARY KEY, -- the aggregate's id
    state TEXT NOT NULL CONSTRAINT orders_state CHECK (state IN ('open', 'shipped', 'cancelled')) -- open until the saga has ended
) STRICT;
