package appfile_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/intake"
)

// TestSeveralFiles: the rows of several applications come into one log, each file in its
// order, and a copy of one brings nothing twice.
func TestSeveralFiles(t *testing.T) {
	first := newAppFixture(t)
	first.insertEvent(0, `"copied"`)
	second, third := newAppFixture(t), newAppFixture(t, `PRAGMA user_version = 1`)
	third.exec(`VACUUM`)
	first.exec(`VACUUM INTO ?`, third.path+".copy")
	third.disconnect()
	third.path += ".copy"
	third.connect()

	var want int64 = 1
	var intakes []*intake.Intake
	for _, fixture := range []*appFixture{first, second, third} {
		fixture.db, fixture.log = first.db.DB.Engine(), first.log
		in := fixture.intake(intake.Options{Remove: new(false)})
		intakes = append(intakes, in)
		fixture.run(in)
	}
	for n := range 30 {
		for i, fixture := range []*appFixture{first, second, third} {
			fixture.insertEvent(i, fmt.Sprintf(`[%d,%d]`, i, n))
			want++
		}
	}
	first.eventually(func() bool { return int64(len(first.payloads())) == want }, "all rows are taken")
	next := make([]int, 3)
	for _, p := range first.payloads() {
		var i, n int
		if p == `"copied"` {
			continue
		}
		_, err := fmt.Sscanf(p, `[%d,%d]`, &i, &n)
		require.NoError(t, err)
		require.Equal(t, next[i], n, "file %d", i)
		next[i]++
	}
	first.eventually(func() bool { // a status follows its commit
		return want == intakes[0].Status().Imported+intakes[1].Status().Imported+intakes[2].Status().Imported
	}, "each row is counted once")
}
