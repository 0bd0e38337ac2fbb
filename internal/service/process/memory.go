package process

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

// CollectEarly makes Go collect garbage when the heap has grown by 40 %, unless GOGC is set.
// It is for a service with a stream. Under load, half of that service's heap is the stream's
// blocks, so Go's default of 100 % costs 30 MiB more for a tenth more speed.
func CollectEarly() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(40)
	}
}

// smallHeap is the live size below which CollectLate applies.
const smallHeap = 16 << 20

// CollectLate lets a small heap triple before Go collects garbage, unless GOGC is set. That saves work in a
// backlog. A larger heap only doubles, or large events would need half as much memory again.
func CollectLate() {
	if os.Getenv("GOGC") == "" {
		lateOnce.Do(func() { adaptCollection(0) })
	}
}

var lateOnce sync.Once

// adaptCollection runs again after each collection. percent is the present setting.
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
	runtime.AddCleanup(new([64]byte), adaptCollection, want)
}

// A process is idle if it allocates less than idleBelow during idleLook. An idle process
// returns memory to the system if it has allocated workFrom since it last did so.
const (
	idleLook  = 5 * time.Second
	idleBelow = 512 << 10
	workFrom  = 4 << 20
)

// ReleaseIdleMemory returns memory to the system whenever this process becomes idle, until stop is
// called. Without it, Go keeps the heap of the last burst for minutes. Only a main program
// should call it; a library must leave this decision to its host.
func ReleaseIdleMemory() (stop func()) {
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
}
