# `sqlc generate` writes the package queries.
version: "2"
sql:
  - engine: sqlite
    schema: migrations
    queries: queries.sql
    gen:
      go:
        package: queries
        out: queries
        omit_unused_structs: true
