package node_test

import (
	"context"
	"net/http"
	"time"

	"outlog/node"
)

// A handler confirms an order only once the replica has it.
func ExampleNode_WaitReplicated() {
	var n *node.Node // opened with Options.Replica

	http.HandleFunc("POST /orders", func(w http.ResponseWriter, r *http.Request) {
		// Store the order with n.Update here.

		ctx, cancel := context.WithTimeout(r.Context(), 3*time.Second)
		defer cancel()
		if err := n.WaitReplicated(ctx); err != nil {
			w.WriteHeader(http.StatusAccepted) // stored, but only on this machine so far
			return
		}
		w.WriteHeader(http.StatusCreated)
	})
}
