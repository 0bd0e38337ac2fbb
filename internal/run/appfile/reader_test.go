package appfile_test

import (
	"context"
	"database/sql/driver"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/appfile"
)

// TestScanReportsAnErrorOnce: the query fails at its second row, so closing the rows fails too.
func TestScanReportsAnErrorOnce(t *testing.T) {
	fixture := newAppFixture(t)
	fixture.exec(`CREATE TABLE notes (body TEXT); INSERT INTO notes VALUES ('{}'), ('no JSON')`)
	reader := fixture.newFile(appfile.Options{}).Reader()
	defer reader.Close()

	err := reader.Read(t.Context(), func(ctx context.Context, snapshot appfile.Snapshot) error {
		return snapshot.Scan(ctx, `SELECT body ->> 'a' FROM notes`, nil, func([]driver.Value) bool { return true })
	})
	require.Error(t, err)
	require.Equal(t, 1, strings.Count(err.Error(), "malformed JSON"), err.Error())
}
