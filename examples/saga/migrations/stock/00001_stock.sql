-- +goose Up

CREATE TABLE stock (
    sku TEXT NOT NULL PRIMARY KEY, -- the article
    delivered INTEGER NOT NULL, -- how many ever came in
    free INTEGER NOT NULL CONSTRAINT stock_free CHECK (free >= 0) -- delivered, less what is reserved
) STRICT;
CREATE TABLE reservations (
    order_id TEXT NOT NULL PRIMARY KEY, -- whose; the row goes when it is released
    sku TEXT NOT NULL, -- stock.sku
    qty INTEGER NOT NULL CONSTRAINT reservations_qty CHECK (qty >= 1) -- how many
) STRICT;
