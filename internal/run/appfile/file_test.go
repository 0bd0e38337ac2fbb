package appfile_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// TestRowsBecomeEvents: what an application commits is in the log, in its order.
func TestRowsBecomeEvents(t *testing.T) {
	fixture := newAppFixture(t)
	fixture.run(fixture.intake(intake.Options{}))
	var want []string
	for i := range 20 {
		want = append(want, fmt.Sprintf(`{"n":%d}`, i))
		fixture.insertEvent(i%3, want[i])
	}
	fixture.eventually(func() bool { return len(fixture.payloads()) == 20 }, "all rows are taken")
	require.Equal(t, want, fixture.payloads())
}

// TestRowsWithoutIdentity: rows whose event_id an ORM has filled with NULL, or with the text
// of its default, are told apart by their content.
func TestRowsWithoutIdentity(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	fixture := newAppFixture(t)
	in := fixture.intake(intake.Options{})
	fixture.run(in)
	for i, id := range []any{nil, nil, "lower(hex(randomblob(16)))", "lower(hex(randomblob(16)))"} {
		fixture.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id) VALUES ('order', 5, 'OrderPlaced', ?, ?)`, fmt.Sprint(i), id)
	}
	fixture.eventually(func() bool { return len(fixture.payloads()) == 4 }, "all rows are taken")
	fixture.eventually(func() bool { return in.Status().Removed == 3 }, "and removed but for the newest")
}

// TestRemovesOnlyImportedRows: another row may have a number by the time of its removal.
func TestRemovesOnlyImportedRows(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	appfile.SkipPause(t)
	fixture := newAppFixture(t)
	f := fixture.newFile(appfile.Options{})
	for i := range 4 {
		fixture.insertEvent(1, fmt.Sprint(i))
	}
	fixture.exec(`UPDATE outbox SET event_id = NULL WHERE id > 2`)
	b, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	fixture.exec(`DELETE FROM outbox`)
	fixture.exec(`DELETE FROM sqlite_sequence`)
	for i := range 4 {
		fixture.insertEvent(1, fmt.Sprint("new ", i))
	}
	fixture.exec(`UPDATE outbox SET event_id = NULL WHERE id > 2`)
	places := make([]intake.RowRef, len(b.Rows))
	for i := range places {
		places[i] = b.Rows[i].Ref()
	}
	n, done, err := f.Remove(t.Context(), places)
	require.NoError(t, err)
	require.Equal(t, []int{0, 4}, []int{n, done})
	require.NoError(t, f.Close())
}

// TestOtherSchemaAtTheSameVersion: the table is checked again if a file with another schema was
// copied over the closed file, even if both have the same schema_version.
func TestOtherSchemaAtTheSameVersion(t *testing.T) {
	fixture, other := newAppFixture(t), newAppFixture(t, `CREATE TABLE outbox (id TEXT PRIMARY KEY)`)
	fixture.disconnect()
	other.disconnect()
	f := fixture.newFile(appfile.Options{})
	defer f.Close()
	_, err := f.Follow(t.Context(), 1)
	require.NoError(t, err)
	content, err := os.ReadFile(other.path)
	require.NoError(t, err)
	own, err := os.ReadFile(fixture.path)
	require.NoError(t, err)
	require.Equal(t, own[40:44], content[40:44], "the versions")
	require.NoError(t, os.WriteFile(fixture.path, content, 0o600))
	_, err = f.Follow(t.Context(), 1)
	require.ErrorIs(t, err, appfile.ErrTable)
}
