package appfile_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// TestReferencedRowsStay: no removal breaks a foreign key or deletes rows of another table.
func TestReferencedRowsStay(t *testing.T) {
	for name, c := range map[string]struct{ define, refer, release string }{
		"the key":    {`CREATE TABLE mail (event REFERENCES outbox)`, `INSERT INTO mail VALUES (2), (NULL)`, `DELETE FROM mail WHERE event`},
		"a cascade":  {`CREATE TABLE mail ("an ""event" REFERENCES "OUTBOX" (id) ON DELETE CASCADE)`, `INSERT INTO mail VALUES (2)`, `DELETE FROM mail`},
		"own column": {`ALTER TABLE outbox ADD COLUMN schema_version REFERENCES outbox (id)`, `UPDATE outbox SET schema_version = 2 WHERE id = 3`, `UPDATE outbox SET schema_version = NULL`},
		"two columns": {`CREATE UNIQUE INDEX pair ON outbox (type, aggregate_id); CREATE TABLE mail (a, b, FOREIGN KEY (a, b) REFERENCES outbox (type, aggregate_id))`,
			`INSERT INTO mail VALUES ('OrderPlaced', '2'), ('OrderPlaced', '3')`, `DELETE FROM mail WHERE b = '2'`},
	} {
		t.Run(name, func(t *testing.T) {
			fixture := newAppFixture(t, ddl, c.define)
			for id := range 3 {
				fixture.insertEvent(id+1, "{}")
			}
			fixture.exec(c.refer)
			f := fixture.newFile(appfile.Options{Trim: true})
			defer f.Close()
			b, err := f.Read(t.Context(), 1)
			require.NoError(t, err)
			require.Contains(t, b.Shared, "has a foreign key to it")
			places := []intake.RowRef{b.Rows[0].Ref(), b.Rows[1].Ref()}
			deleted, done, err := f.Remove(t.Context(), places)
			require.ErrorContains(t, err, "refers to row 2 with a foreign key")
			require.Zero(t, deleted+done)

			fixture.exec(c.release)
			deleted, _, err = f.Remove(t.Context(), places)
			require.NoError(t, err)
			require.Equal(t, 2, deleted)
			var broken int
			require.NoError(t, fixture.app.QueryRow(`SELECT count(*) FROM pragma_foreign_key_check`).Scan(&broken))
			require.Zero(t, broken)
		})
	}
}

// TestOtherForeignKeys: a foreign key to another table does not keep rows.
func TestOtherForeignKeys(t *testing.T) {
	fixture := newAppFixture(t, ddl, `CREATE TABLE outbox_rules (id INTEGER PRIMARY KEY)`, `CREATE TABLE mail (rule REFERENCES outbox_rules)`)
	f := fixture.newFile(appfile.Options{})
	defer f.Close()
	b, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	require.Empty(t, b.Shared)
}

// TestTriggerRefusesRemoval: the error says that the application's trigger is the cause.
func TestTriggerRefusesRemoval(t *testing.T) {
	fixture := newAppFixture(t, ddl, `CREATE TRIGGER keep BEFORE DELETE ON outbox BEGIN SELECT raise(ABORT, 'append only'); END`)
	fixture.insertEvent(1, "{}")
	f := fixture.newFile(appfile.Options{Trim: true})
	defer f.Close()
	b, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	_, _, err = f.Remove(t.Context(), []intake.RowRef{b.Rows[0].Ref()})
	require.ErrorContains(t, err, "a trigger of the table refuses")
	require.ErrorContains(t, err, "append only")
}
