package cli

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// collectEarly makes Go collect garbage when the heap has grown by 40 %, unless GOGC is set. It
// is for a service with a stream, whose blocks are half of its heap under load and need no
// collecting: Go's own 100 % makes it 30 MiB larger, and a tenth faster.
func collectEarly() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(40)
	}
}

// A process that allocates less than idleBelow in idleLook is idle. It gives memory back if
// it has allocated workFrom since it last did.
const (
	idleLook  = 5 * time.Second
	idleBelow = 512 << 10
	workFrom  = 4 << 20
)

// keepSmall gives memory back whenever this process has become idle, until stop is called. Go
// alone keeps the heap of the last burst for minutes. It is for a program's main: a library
// must leave that to its host.
func keepSmall() (stop func()) {
	runtime.MemProfileRate = 0 // no command reads that profile, and its table grows to 1.4 MiB
	stopped := make(chan struct{})
	go afterWork(stopped, allocated, giveBack)
	return func() { stopped <- struct{}{} }
}

// afterWork calls do each time that the process has become idle after work.
func afterWork(stop <-chan struct{}, allocated func() uint64, do func()) {
	tick := time.NewTicker(idleLook)
	defer tick.Stop()
	var atLook, atDo uint64
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
		}
		now := allocated()
		if now-atLook < idleBelow && now-atDo >= workFrom {
			do()
			atDo = now
		}
		atLook = now
	}
}

// allocated returns the bytes that this process has allocated since its start.
func allocated() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

func giveBack() {
	runtime.GC() // a sync.Pool keeps its buffers through one collection
	debug.FreeOSMemory()
	unmapProgram()
}
