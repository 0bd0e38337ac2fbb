package intake

import (
	"context"
	"slices"
	"time"

	"outlog/internal/base/replicagate"
)

// While an import waits for the replica, it counts at most maxCountedBatches in each countInterval.
const (
	countInterval     = time.Second
	maxCountedBatches = 20
)

// maxCountedKinds bounds the counts of an application that has an id in its types.
const maxCountedKinds = 200

// awaitReplica returns nil once the replica has the rows that were read. Meanwhile it counts the rows after the cursor,
// so that status shows them as waiting.
func (imp *importer) awaitReplica(ctx context.Context) error {
	replica, path := imp.db.Gate.Replica, imp.source.Name()
	if replica == nil {
		return nil
	}
	defer replica.SetWaitingRows(path, nil)

	result := make(chan error, 1)
	go func() { result <- replica.AwaitFile(ctx, path) }()

	counter := rowCounter{countedThrough: imp.record.cursor()}
	for {
		select {
		case err := <-result:
			return err
		case <-time.After(countInterval):
		}
		counter.countNewRows(ctx, imp.source)
		replica.SetWaitingRows(path, counter.kinds)
	}
}

// rowCounter counts each row of a source once.
type rowCounter struct {
	countedThrough int64
	kinds          []replicagate.WaitingRows
}

func (c *rowCounter) countNewRows(ctx context.Context, source Source) {
	for range maxCountedBatches {
		batch, err := source.Read(ctx, c.countedThrough+1)
		if err != nil { // The import's next read reports it.
			return
		}

		for _, row := range batch.Rows {
			c.add(row)
		}
		if !batch.HasMore() {
			return
		}
	}
}

func (c *rowCounter) add(row Row) {
	c.countedThrough = row.Number
	if row.Invalid != "" {
		return
	}

	index := slices.IndexFunc(c.kinds, func(kind replicagate.WaitingRows) bool {
		return kind.Type == row.Event.Type && kind.AggregateType == row.Event.AggregateType
	})
	if index >= 0 {
		c.kinds[index].Count++
	} else if len(c.kinds) < maxCountedKinds {
		c.kinds = append(c.kinds, replicagate.WaitingRows{Type: row.Event.Type, AggregateType: row.Event.AggregateType, Count: 1})
	}
}
