package process

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

// TuneGCForMemory makes Go collect garbage when the heap has grown by 40%, unless GOGC is set. It
// suits a service with a stream. Under load, the stream's blocks are half of the heap, so Go's
// default of 100% would cost 30 MiB more for only 10% more speed.
func CollectEarly() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(40)
	}
}

// smallHeapBytes is the live heap size below which TuneGCForSpeed delays collections.
const smallHeap = 16 << 20

// TuneGCForSpeed lets a small heap triple before Go collects garbage, unless GOGC is set. That
// saves processor time during a backlog. A larger heap still only doubles, because large events
// would otherwise need 50% more memory.
func CollectLate() {
	if os.Getenv("GOGC") == "" {
		lateOnce.Do(func() { adaptCollection(0) })
	}
}

var lateOnce sync.Once

// adjustGCPercent sets the GC percentage for the current size of the live heap, and schedules
// itself to run again after the next collection.
func adaptCollection(percent int) {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)

	want := 100
	if live[0].Value.Uint64() < smallHeap {
		want = 200
	}
	if want != percent {
		debug.SetGCPercent(want)
	}

	// This object is garbage at once, so its cleanup runs after the next collection.
	runtime.AddCleanup(new([64]byte), adaptCollection, want)
}

// A process is idle if it allocates less than maxIdleAllocBytes during idleCheckInterval. An idle
// process returns memory to the system if it has allocated minWorkAllocBytes since it last did so.
const (
	idleLook  = 5 * time.Second
	idleBelow = 512 << 10
	workFrom  = 4 << 20
)

// ReleaseIdleMemory returns memory to the system whenever this process becomes idle, until stop is
// called. Without it, Go keeps the heap of the last burst for minutes. Only a main program
// should call it; a library must leave this decision to its host.
func ReleaseIdleMemory() (stop func()) {
	runtime.MemProfileRate = 0 // No command reads the heap profile, and its table grows to 1.4 MiB.
	stopped := make(chan struct{})
	go afterWork(stopped, allocated, giveBack)
	return func() { stopped <- struct{}{} }
}

// watchForIdle calls onIdle each time that the process becomes idle after a burst of work.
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
		isIdle := now-atLook < idleBelow
		hasWorked := now-atDo >= workFrom
		if isIdle && hasWorked {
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
	runtime.GC() // It takes two collections to empty a sync.Pool, and FreeOSMemory runs only one.
	debug.FreeOSMemory()
}
