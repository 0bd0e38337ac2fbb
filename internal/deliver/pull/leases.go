package pull

import (
	"encoding/json"
	"os"

	"outlog/internal/base/platform"
	"outlog/internal/deliver/targetfile"
)

// leaseFile is an append-only log of leases, which lets a worker ack an event after outlog has
// restarted. It is not synced, because a power cut ends the workers too. Write errors are
// ignored: the lease then ends with this process, and its event is handed out again.
type book struct {
	path string
	file *os.File
	size int

	// recentActions maps the receipts of recently ended leases to "ack" or "nack", so that a worker
	// can repeat its request. recentReceipts lists the same receipts, oldest first.
	answered map[string]string
	order    []string
}

// maxRecentActions is the number of acks and nacks that a leaseFile remembers.
const keptAnswers = 4096

// compactionThreshold is the file size above which the ended leases are removed from the file.
const bookSize = 1 << 20

// leaseRecord is one line of a leaseFile.
type entry = targetfile.Lease

// rememberAction adds the record's ack or nack, if it has one, to recentActions. It evicts the
// oldest entry if there are too many.
func (b *book) remember(e entry) {
	if e.Answer == "" {
		return
	}

	if b.answered == nil {
		b.answered = map[string]string{}
	}
	b.answered[e.Receipt] = e.Answer
	b.order = append(b.order, e.Receipt)

	if len(b.order) > keptAnswers {
		delete(b.answered, b.order[0])
		b.order = b.order[1:]
	}
}

// load reads the file, and returns the leases that earlier processes left active, by receipt.
func (b *book) open() (map[string]entry, error) {
	return targetfile.ReadLeases(b.path, b.remember)
}

// write appends a record. If the file is not open yet or has grown too large, write first
// compacts it to the active leases.
func (b *book) write(e entry, all map[string]*lease) {
	if b.file == nil || b.size > bookSize {
		b.rewrite(all)
	}

	b.remember(e)
	if b.file != nil {
		n, _ := b.file.Write(appendLine(nil, e))
		b.size += n
	}
}

func appendLine(text []byte, e entry) []byte {
	line, err := json.Marshal(e)
	if err != nil {
		return text
	}
	return append(append(text, line...), '\n')
}

// compact rewrites the file with only the recent acks and nacks and the active leases. It
// closes the file first, because Windows cannot rename an open file.
func (b *book) rewrite(all map[string]*lease) {
	b.close()

	var text []byte
	for _, receipt := range b.order {
		text = appendLine(text, entry{Receipt: receipt, Answer: b.answered[receipt]})
	}
	for _, l := range all {
		text = appendLine(text, l.entry())
	}

	err := platform.ReplaceFile(b.path, text)
	// If the file cannot be opened, the next write tries again.
	b.file, _ = os.OpenFile(b.path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	b.size = len(text)
	if err != nil {
		// Append to the old file instead. A kill may have left its last line unfinished.
		_, _ = b.file.Write(append([]byte("\n"), text...))
	}
}

func (b *book) close() {
	if b.file != nil {
		_ = b.file.Close()
		b.file = nil
	}
}
