-- +goose Up

CREATE INDEX intake_sources_id ON intake_sources (id);
CREATE INDEX intake_sources_relative ON intake_sources (relative);
CREATE INDEX intake_sources_label ON intake_sources (label);
CREATE INDEX intake_sources_file ON intake_sources (file);

CREATE TABLE intake_tenants (
    source INTEGER PRIMARY KEY,
    tenant TEXT NOT NULL,
    missing_since INTEGER NOT NULL DEFAULT 0,
    was_empty INTEGER NOT NULL DEFAULT 0,
    reread_at INTEGER NOT NULL DEFAULT 0,
    copy_of INTEGER NOT NULL DEFAULT 0,
    copied_row INTEGER NOT NULL DEFAULT 0,
    accepted INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE INDEX intake_tenants_tenant ON intake_tenants (tenant);

CREATE TABLE intake_pattern (
    begun_at INTEGER NOT NULL
) STRICT;

-- +goose Down
SELECT 'the intake is not taken down';
