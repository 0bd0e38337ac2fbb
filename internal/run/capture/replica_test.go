package capture

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/replicagate"
)

// unreachableReplica confirms no file.
type unreachableReplica struct{ replicagate.HoldingReplica }

func (unreachableReplica) AwaitFile(context.Context, string) error {
	return errors.New("no route to the bucket")
}

func TestOnlyEventsWaitForTheReplica(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(50))
	f.db.Gate.Replica = unreachableReplica{}

	require.Empty(t, f.start())
	require.EqualValues(t, 50, f.stored().Rows, "the first scan has finished")

	f.exec(`UPDATE t SET name = 'new' WHERE id = 7`)
	f.runRound()
	require.Empty(t, f.events())

	f.db.Gate.Replica = nil
	require.Equal(t, []string{"updated 7"}, f.start())
}
