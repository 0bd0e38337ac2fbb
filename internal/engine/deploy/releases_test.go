package deploy

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/consumerstate"
)

// interruptedMember calls afterDescribe when it has read the database.
type interruptedMember struct {
	member
	afterDescribe func()
}

func (m *interruptedMember) Describe(ctx context.Context, otherNames []string) (Wanted, error) {
	defer m.afterDescribe()
	return m.member.Describe(ctx, otherNames)
}

func TestTwoInstancesCreateOneConsumer(t *testing.T) {
	r := newRig(t)
	first := member{r, Wanted{Name: "a", Names: []string{"a"}, Routes: []string{"A"}}}
	second := &interruptedMember{member: first, afterDescribe: sync.OnceFunc(func() {
		require.NoError(t, r.releases.Join(t.Context(), &first, nil))
	})}

	require.NoError(t, NewReleases(r.db, r.releases.opts).Join(t.Context(), second, nil))

	names, err := consumerstate.Names(t.Context(), r.db.Reader())
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, names)
}
