package typepattern_test

import (
	"database/sql"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"outlog/internal/base/typepattern"
	"outlog/internal/dev/testkit"
)

func TestMatch(t *testing.T) {
	for _, c := range []struct {
		pattern, eventType string
		want               bool
	}{
		{"Order*", "OrderPlaced", true},
		{"Order*", "Order", true},
		{"order*", "OrderPlaced", false},
		{"*.deleted", "shop/users.deleted", true},
		{"a*a", "a", false},
		{"Order?", "Orders", false},
		{"Order[s]", "Orders", false},
		{"Order[s]*", "Order[s]Placed", true},
		{`App\Events\*`, `App\Events\Paid`, true},
		{"2*3", "2*3", true},
	} {
		require.Equal(t, c.want, typepattern.Match(c.pattern, c.eventType), "%+v", c)
	}
	require.True(t, typepattern.Matcher()("any"))
	require.True(t, typepattern.Matcher("a", "b*")("be"))
	require.False(t, typepattern.Matcher("a", "b*")("ab"))
}

// TestSQLiteAgrees compares Match with SQLite's GLOB, for random texts of special characters.
func TestSQLiteAgrees(t *testing.T) {
	db, err := sql.Open("sqlite", ":memory:")
	require.NoError(t, err)
	defer db.Close()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	alphabet := []rune(`aaaä***?[]^\/`)
	text := func() string {
		runes := make([]rune, random.IntN(6))
		for i := range runes {
			runes[i] = alphabet[random.IntN(len(alphabet))]
		}
		return string(runes)
	}
	for range 5000 {
		pattern, eventType := text(), text()
		var matches, equal bool
		row := db.QueryRow(`SELECT ?1 GLOB ?2, ?1 GLOB ?3`, eventType, typepattern.Glob(pattern), typepattern.ExactGlob(pattern))
		require.NoError(t, row.Scan(&matches, &equal))
		require.Equal(t, matches, typepattern.Match(pattern, eventType), "%q and %q", pattern, eventType)
		require.Equal(t, pattern == eventType, equal, "%q and %q", pattern, eventType)
		require.True(t, typepattern.Match(eventType, eventType), eventType)
		require.Equal(t, pattern, typepattern.FromGlob(typepattern.ExactGlob(pattern)))
	}
}

func TestIntersect(t *testing.T) {
	for _, c := range []struct{ a, b, want string }{
		{"*", "Order*", "Order*"},
		{"Order*", "OrderDue", "OrderDue"},
		{"Order*", "*Due", "Order*Due"},
		{"Order*", "*.v2.*", "Order*.v2.*"},
		{"Order*", "Visit*", ""},
		{"*Due", "*Paid", ""},
		{"Order*", "VisitDue", ""},
	} {
		for _, pair := range [][2]string{{c.a, c.b}, {c.b, c.a}} {
			pattern, ok := typepattern.Intersect(pair[0], pair[1])
			require.Equal(t, c.want, pattern, pair)
			require.Equal(t, c.want != "", ok, pair)
		}
	}
}
