package outlogtest

import (
	"context"

	"outlog/internal/base/private"
)

// Reopen restarts the node on the same files. If CrashAt was called, Reopen first waits
// for that crash. It fails the test if ctx ends before it, or after a minute if ctx has no deadline.
// Without CrashAt, Reopen stops the node cleanly. No other goroutine may use n meanwhile.
//
// It returns when the consumers of the options Handle and Setup are stored, and fails the test if one
// is refused. A consumer that the test has added with n.Handle must be added again.
func (n *Node) Reopen(ctx context.Context) {
	n.t.Helper()
	n.closeForRestart(ctx)
	if err := n.start(private.Template{}); err != nil {
		n.t.Fatalf("outlogtest: reopen: %v", err)
	}
}

// Deploy is like Reopen, but starts another release of the application on the same files:
// the next one, or the previous one for a rollback. opts replace all earlier options, so
// pass what you would pass to New. New migrations run, and so does each Schema whose text
// has not run before.
//
// To leave events unread for that release, call StopConsumer before you append them.
func (n *Node) Deploy(ctx context.Context, opts ...Option) {
	n.t.Helper()
	n.closeForRestart(ctx)
	n.configure(n.config.nodeOptions.Dir, opts)
	if err := n.start(private.Template{}); err != nil {
		n.t.Fatalf("outlogtest: deploy: %v", err)
	}
}

// closeForRestart waits for a planned crash, and closes the node.
func (n *Node) closeForRestart(ctx context.Context) {
	n.t.Helper()
	n.awaitCrash(ctx)

	n.faults.restoreBroker()
	n.stop()
	<-n.runDone
	n.isClosed = true
	if err := n.Close(); err != nil {
		n.t.Fatalf("outlogtest: close: %v", err)
	}
	if n.runErr != nil && !n.faults.hasCrashed() {
		n.t.Fatalf("outlogtest: the node ended with: %v", n.runErr)
	}

	n.faults.crash.Store(nil)
}
