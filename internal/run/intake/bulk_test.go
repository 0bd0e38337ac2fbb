package intake_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestRandomBacklogsRepeatNoRow: among many rows with new keys, each pair of key and content is still one event,
// whether its repetition is in the same read or a later one.
func TestRandomBacklogsRepeatNoRow(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	f := newTenantsFixture(t)
	f.create("a")
	f.importTenants()
	var want []string
	seen, rows := map[[2]int]bool{}, 0
	for range 3 {
		statements := "BEGIN;"
		for range 60 + random.IntN(200) {
			key, content := random.IntN(600), random.IntN(2)
			statements += fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at)
				VALUES ('order', 5, 'Placed', '%d', 'key-%d', '2024-01-01');`, 2*key+content, key)
			if !seen[[2]int{key, content}] {
				want = append(want, fmt.Sprint("a ", 2*key+content))
			}
			seen[[2]int{key, content}] = true
			rows++
		}
		f.execIn("a", statements+"COMMIT")
		f.importTenants()
	}
	require.Equal(t, want, f.loggedEvents())
	require.Equal(t, []string{fmt.Sprint(rows)}, column(t, f.db.Reader(), `SELECT count(*) FROM intake_rows WHERE position > 0`))
	require.Equal(t, []string{fmt.Sprint(len(want))}, column(t, f.db.Reader(), `SELECT count(*) FROM intake_imported`))
}
