package node

import (
	"context"
	"iter"
	"time"

	"outlog/internal/base/stopping"
	"outlog/internal/engine/follow"
)

// Changes yields at once, and again whenever your tables may have changed: soon after a commit, and after a
// second without one. Read what a page shows in the loop's body, and send it if it differs. The page then always
// ends up equal to the tables, whoever writes them, and a new connection needs nothing from the previous one.
//
// One turn can stand for many commits. The pause between turns grows with the number of open loops and with the
// time that the body takes, up to a second.
//
// The loop ends with ctx, and when the node begins to stop. In a task of [Node.Go], the task's context ends first.
// For the context of an HTTP request, the loop also ends at the beginning of the server's shutdown.
func (n *Node) Changes(ctx context.Context) iter.Seq[struct{}] {
	return func(yield func(struct{}) bool) {
		stop := n.stopFor(ctx)
		ctx, release := stopping.Context(ctx)
		defer release()
		defer context.AfterFunc(stop, release)()

		commits, unsubscribe := n.db.SubscribeAll() // This precedes the first turn, or a commit could be missed.
		defer unsubscribe()
		n.changeLoops.Add(1)
		defer n.changeLoops.Add(-1)

		for ctx.Err() == nil && stop.Err() == nil {
			startedAt := time.Now()
			if !yield(struct{}{}) {
				return
			}
			follow.AwaitCommit(ctx, commits, n.pauseAfterTurn(time.Since(startedAt)), follow.PollInterval)
		}
	}
}

// pauseAfterTurn lets all loops share 1,000 turns a second, and keeps each busy for at most a fifth of the time.
func (n *Node) pauseAfterTurn(turn time.Duration) time.Duration {
	share := time.Duration(n.changeLoops.Load()) * time.Millisecond
	return min(max(follow.MinPause, share, 4*turn), follow.PollInterval)
}
