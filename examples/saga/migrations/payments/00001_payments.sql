-- +goose Up

CREATE TABLE accounts (
    customer_id TEXT NOT NULL PRIMARY KEY, -- whose
    opening_cents INTEGER NOT NULL, -- what it began with
    cents INTEGER NOT NULL CONSTRAINT accounts_cents CHECK (cents >= 0) -- opening_cents, less what was paid
) STRICT;
CREATE TABLE payments (
    order_id TEXT NOT NULL PRIMARY KEY, -- for what; the row goes when it is paid back
    customer_id TEXT NOT NULL, -- accounts.customer_id
    cents INTEGER NOT NULL CONSTRAINT payments_cents CHECK (cents >= 1) -- how much
) STRICT;
