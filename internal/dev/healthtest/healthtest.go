// Package healthtest reads a node's health in tests that run in real time.
package healthtest

import (
	"context"
	"slices"
	"testing"

	"outlog/internal/dev/testkit"
	"outlog/internal/health"
)

// Node is the part of a node.Node that reports its health.
type Node interface {
	Health(context.Context) []health.Reason
}

// Reasons returns the reasons of a complete health check. On a busy machine, a single call of
// Health may time out and repeat earlier reasons.
func Reasons(t testing.TB, n Node) []health.Reason {
	t.Helper()

	ctx := testkit.Limited(t)
	for {
		reasons := n.Health(ctx)
		if !slices.ContainsFunc(reasons, health.ChecksSlow.Is) {
			return reasons
		}
		if ctx.Err() != nil {
			t.Error("no health check has ended in time")
			return reasons
		}
	}
}
