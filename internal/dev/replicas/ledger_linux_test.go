package replicas

import (
	"crypto/rand"
	"maps"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/human"
	"outlog/internal/dev/testkit"
)

// business is a program under load, through the lives of several machines. It records each order that is confirmed.
type business struct {
	t      *testing.T
	random *mathrand.Rand

	*machine
	processes []*process // outlog or the Go program comes first

	commands   [][]string
	files      map[string]string // by their names in the replica
	ordersName string            // the name of the file with the table orders
	loadFile   string
	isOnTmpfs  bool
	confirmed  *ledger
}

var disturbances = map[string]func(*business){
	"a kill":            (*business).kill,
	"a stop":            (*business).stopForMaintenance,
	"a power cut":       (*business).cutPower,
	"a full disk":       (*business).fillDisk,
	"a failing bucket":  (*business).failBucket,
	"a slow bucket":     (*business).slowBucket,
	"a machine returns": (*business).replaceMachine,
}

// TestConfirmedIsRestorable: at the worst moment of each disturbance, a restore has every confirmed order. Afterwards
// the program continues without an operator, and both outlog and the stock Litestream restore all its rows.
func TestConfirmedIsRestorable(t *testing.T) {
	for i, kind := range []string{"outlog run", "Go program"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			b := newBusiness(t, kind == "Go program", mathrand.New(mathrand.NewPCG(testkit.Seed(t), uint64(i))))
			b.liveWithEarlierRelease()
			b.start()

			all := maps.Clone(disturbances)
			maps.Copy(all, situations)
			names := append(history(b.random, slices.Sorted(maps.Keys(disturbances))...), slices.Sorted(maps.Keys(situations))...)
			b.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })

			for _, name := range names {
				t.Log(name)
				b.awaitOrders()
				all[name](b)
				b.awaitOrders()
				b.requireAllRows()
			}
			t.Log("confirmed orders:", len(b.confirmed.events("order")))
		})
	}
}

const workerTarget = ", worker: { pull: true }"

func newBusiness(t *testing.T, isGoProgram bool, random *mathrand.Rand) *business {
	b := &business{t: t, random: random, confirmed: &ledger{}, loadFile: filepath.Join(t.TempDir(), "load")}
	receiver := startWebhook(t, func(e event) error {
		b.confirmed.record("order", event{ID: e.AggregateID})
		return nil
	})

	volume := testkit.RealTempDir(t)
	if b.isOnTmpfs = syscall.Mount("tmpfs", volume, "tmpfs", 0, "size=800m") == nil; b.isOnTmpfs {
		t.Cleanup(func() { _ = syscall.Unmount(volume, syscall.MNT_DETACH) })
	}
	b.machine = &machine{dir: filepath.Join(volume, "first"), bucket: newBucket(t)}
	if s3, isS3 := b.bucket.(*s3Bucket); isS3 && !isGoProgram {
		s3.useHTTP2(t)
	}
	require.NoError(t, os.Mkdir(b.dir, 0o700))

	if isGoProgram {
		b.commands = [][]string{roleCommand("program", b.loadFile, b.bucket.url(""), receiver)}
		b.files = map[string]string{logName: logFile}
		b.ordersName = logName
		return b
	}

	s := newShop(t, b.machine)
	s.writeSettings(t, "deliver: { crm: { webhook: "+receiver+" }"+workerTarget+" }")
	require.NoError(t, s.db.Close())
	b.commands = [][]string{{outlogProgram, "run", "--from", "beginning"}, roleCommand("application", b.loadFile), roleCommand("worker", s.address, receiver)}
	b.files = map[string]string{logName: logFile, appName: appFile}
	b.ordersName = appName
	return b
}

func (b *business) start() {
	b.processes = nil
	for _, command := range b.commands {
		b.processes = append(b.processes, startProcess(b.t, b.dir, command...))
	}
}

func (b *business) killAll() {
	for _, p := range b.processes {
		p.kill()
	}
}

func (b *business) restartOutlog() { b.processes[0] = startProcess(b.t, b.dir, b.commands[0]...) }

func (b *business) sleepRandomly() { time.Sleep(time.Duration(b.random.IntN(700)) * time.Millisecond) }

// awaitOrders begins the load, and waits until more orders are confirmed.
func (b *business) awaitOrders() {
	b.t.Helper()
	require.NoError(b.t, os.WriteFile(b.loadFile, nil, 0o600))
	before := len(b.confirmed.events("order"))
	eventually(b.t, "orders are confirmed", func() bool { return len(b.confirmed.events("order")) > before+3 })
	b.sleepRandomly()
}

func (b *business) kill() {
	b.processes[0].kill()
	b.requireConfirmedOrders()
	b.restartOutlog()
}

func (b *business) stopForMaintenance() {
	b.processes[0].stop(b.t)
	b.sleepRandomly()
	for _, file := range b.files {
		db := openDatabase(b.t, b.path(file))
		_, err := db.Exec(`VACUUM; PRAGMA wal_checkpoint(TRUNCATE)`)
		require.NoError(b.t, err)
		require.NoError(b.t, db.Close())
	}
	b.restartOutlog()
}

// cutPower records a life of the machine, and then takes back what it had not synced.
func (b *business) cutPower() {
	t := b.t
	if err := testkit.CanRecord(); err != nil {
		t.Log("THE POWER CUT IS NOT TESTED: ", err)
		return
	}
	b.killAll()

	// A recording does not model the appends to a worker's leases, so this life has no worker.
	commands := b.commands[:min(len(b.commands), 2)]
	settings, _ := os.ReadFile(b.path("outlog.yaml")) // A Go program has none.
	if settings != nil {
		b.write(t, "outlog.yaml", strings.Replace(string(settings), workerTarget, "", 1))
	}
	before := b.dir + "-" + rand.Text()
	require.NoError(t, os.Rename(b.dir, before))
	require.NoError(t, os.Mkdir(b.dir, 0o700))

	var script strings.Builder
	for _, command := range commands {
		for _, word := range command {
			script.WriteString(human.ShellQuote(word) + " ")
		}
		script.WriteString("& ")
	}
	trace, endFile := filepath.Join(t.TempDir(), "strace"), filepath.Join(t.TempDir(), "end")
	recorded := make(chan error, 1)
	var output testkit.Lines
	go func() {
		recorded <- testkit.Record(trace, &output, nil, roleCommand("recorded", before, b.dir, script.String()+"wait", endFile)...)
	}()
	b.awaitOrders()
	require.NoError(t, os.WriteFile(endFile, nil, 0o600))
	require.NoError(t, testkit.Receive(t, recorded), output.String())

	recording, err := testkit.LoadRecording(trace, b.dir)
	require.NoError(t, err)
	disk := recording.Disk()
	require.NoError(t, disk.Advance(recording.Moments()-1))
	require.NoError(t, os.RemoveAll(before))
	require.NoError(t, os.RemoveAll(b.dir))
	require.NoError(t, disk.Cut(b.dir, testkit.AnyLoss(b.random), b.random))

	b.requireConfirmedOrders()
	if settings != nil {
		b.write(t, "outlog.yaml", string(settings))
	}
	b.start()
}

func (b *business) fillDisk() {
	if !b.isOnTmpfs {
		b.t.Log("THE FULL DISK IS NOT TESTED, because this process may not mount")
		return
	}
	filler, err := os.Create(b.dir + "-filler")
	require.NoError(b.t, err)
	defer filler.Close()

	// Whatever outlog frees is taken too.
	for deadline := time.Now().Add(2 * time.Second); time.Now().Before(deadline); {
		if _, err := filler.Write(make([]byte, 1<<20)); err != nil {
			time.Sleep(100 * time.Millisecond)
		}
	}
	b.requireConfirmedOrders()
	require.NoError(b.t, os.Remove(filler.Name()))
}

func (b *business) failBucket() {
	names := append(slices.Sorted(maps.Keys(b.files)), claimsName)
	b.bucket.cutOff(b.t, names[b.random.IntN(len(names))])
	time.Sleep(time.Second)

	b.processes[0].kill()
	b.bucket.repair(b.t)
	b.requireConfirmedOrders()
	b.restartOutlog()
}

// slowBucket lets requests fail for a while if the replica is a folder, which cannot be slow.
func (b *business) slowBucket() {
	defer b.bucket.repair(b.t)
	s3, isS3 := b.bucket.(*s3Bucket)
	if !isS3 {
		b.bucket.cutOff(b.t, claimsName)
		b.sleepRandomly()
		return
	}

	s3.slowDown()
	b.awaitOrders()
	b.processes[0].kill()
	b.restartOutlog()
	b.awaitOrders()
	b.requireConfirmedOrders()
}

// replaceMachine restores elsewhere while the old machine still works, and later starts that one again.
func (b *business) replaceMachine() {
	t := b.t
	old, oldProcesses := b.machine, b.processes
	b.machine = b.newNeighbour()
	b.restoreFrom(t, old)

	testkit.Receive(t, oldProcesses[0].exited)
	output, err := old.run(b.commands[0]...)
	require.Error(t, err)
	require.Contains(t, output, "another machine has the replica")
	b.killAll()

	b.requireOrdersIn(b.path(b.files[b.ordersName]), b.confirmed.events("order"))
	log := openDatabase(t, b.path(logFile))
	b.requireOrdersIn(b.path(b.files[b.ordersName]), queryMap(t, log, `SELECT aggregate_id, 1 FROM outbox`))
	require.NoError(t, log.Close())
	b.start()
}

// newNeighbour returns an empty folder on the same volume.
func (b *business) newNeighbour() *machine {
	m := &machine{dir: filepath.Join(filepath.Dir(b.dir), rand.Text()), bucket: b.bucket}
	require.NoError(b.t, os.Mkdir(m.dir, 0o700))
	return m
}

// download restores each file with outlog and with the stock Litestream, and returns both paths for each name.
func (b *business) download() map[string][2]string {
	b.t.Helper()
	folder := filepath.Join(b.t.TempDir(), "trial")
	output := b.mustRun(b.t, outlogProgram, "restore", b.bucket.url(""), "--to", folder)
	generation := regexp.MustCompile(`has generation (\d+)`).FindStringSubmatch(output)[1]

	paths := map[string][2]string{}
	for name := range b.files {
		stock := filepath.Join(folder, "stock-"+name)
		b.mustRun(b.t, litestreamProgram, "restore", "-integrity-check", "full", "-o", stock, b.bucket.url(generation+"/"+name))
		paths[name] = [2]string{filepath.Join(folder, name), stock}
	}
	return paths
}

func (b *business) requireConfirmedOrders() {
	b.t.Helper()
	confirmed := b.confirmed.events("order")
	for _, path := range b.download()[b.ordersName] {
		b.requireOrdersIn(path, confirmed)
	}
}

func (b *business) requireOrdersIn(path string, confirmed map[string]int64) {
	b.t.Helper()
	db := openDatabase(b.t, path)
	defer db.Close()

	restored := queryMap(b.t, db, `SELECT id, 1 FROM orders`)
	for id := range confirmed {
		require.NotZero(b.t, restored[id], "the confirmed order %s is lost", id)
	}
}

// requireAllRows ends the load, and waits until both restores equal the files.
func (b *business) requireAllRows() {
	b.t.Helper()
	require.NoError(b.t, os.Remove(b.loadFile))
	eventually(b.t, "the replica has all rows", func() bool {
		b.touchLog()
		time.Sleep(time.Second)
		for name, paths := range b.download() {
			want := rowsOf(b.t, b.path(b.files[name]))
			if !maps.Equal(want, rowsOf(b.t, paths[0])) || !maps.Equal(want, rowsOf(b.t, paths[1])) {
				return false
			}
		}
		return true
	})
	b.requireOrdersIn(b.path(b.files[b.ordersName]), b.confirmed.events("order"))
}

// touchLog commits to the log without changing a row. Its routine commits then do not wait a minute for their upload.
func (b *business) touchLog() {
	b.t.Helper()
	log := openDatabase(b.t, b.path(logFile))
	defer log.Close()

	var version string
	require.NoError(b.t, log.QueryRow(`PRAGMA user_version`).Scan(&version))
	_, err := log.Exec(`PRAGMA user_version = ` + version)
	require.NoError(b.t, err)
}
