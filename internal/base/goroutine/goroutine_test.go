package goroutine_test

import (
	"runtime"
	"sync"
	"testing"

	"outlog/internal/base/goroutine"
)

func idAtDepth(depth int) goroutine.ID {
	if depth == 0 {
		return goroutine.Current()
	}
	return idAtDepth(depth - 1)
}

func TestIDIsStableAndUnique(t *testing.T) {
	const count = 100

	ids := make([]goroutine.ID, count)
	var started, ended sync.WaitGroup
	started.Add(count)
	for i := range ids {
		ended.Go(func() {
			ids[i] = goroutine.Current()
			started.Done()
			started.Wait() // An ID is unique only among running goroutines.

			runtime.Gosched()
			if later := idAtDepth(5000); later != ids[i] {
				t.Errorf("the ID has changed from %d to %d after the stack has grown", ids[i], later)
			}
		})
	}
	ended.Wait()

	isTaken := map[goroutine.ID]bool{0: true, goroutine.Current(): true}
	for _, id := range ids {
		if isTaken[id] {
			t.Errorf("the ID %d is not unique", id)
		}
		isTaken[id] = true
	}
}
