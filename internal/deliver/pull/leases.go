package pull

import (
	"encoding/json"
	"os"

	"outlog/internal/deliver/targetfile"
)

// book is the file that leases are written to, so that a worker can answer after a restart
// of outlog. It is not synced, because a power cut ends the workers too. A lease that cannot be
// written ends with this process, and its event is handed out again.
type book struct {
	path string
	file *os.File
	size int
	// answered maps the receipts of the latest answered leases to "ack" or "nack", and order
	// lists them, oldest first.
	answered map[string]string
	order    []string
}

// keptAnswers is how many answered receipts a worker can repeat without an error.
const keptAnswers = 4096

// bookSize is the size above which the file is rewritten without the leases that have ended.
const bookSize = 1 << 20

// entry is one line of a book.
type entry = targetfile.Lease

// remember records how a worker ended a lease, and forgets the oldest such record.
func (b *book) remember(e entry) {
	if e.Answer == "" {
		return
	}
	if b.answered == nil {
		b.answered = map[string]string{}
	}
	b.answered[e.Receipt], b.order = e.Answer, append(b.order, e.Receipt)
	if len(b.order) > keptAnswers {
		delete(b.answered, b.order[0])
		b.order = b.order[1:]
	}
}

// open returns the leases that no earlier process has ended, by their receipts.
func (b *book) open() (map[string]entry, error) {
	return targetfile.ReadLeases(b.path, b.remember)
}

// write adds an entry. all holds the active leases, with which the file is rewritten once it
// is too long.
func (b *book) write(e entry, all map[string]*lease) {
	if b.file == nil || b.size > bookSize {
		b.rewrite(all)
	}
	b.remember(e)
	b.add(e)
}

func (b *book) add(e entry) {
	line, err := json.Marshal(e)
	if b.file == nil || err != nil {
		return
	}
	n, _ := b.file.Write(append(line, '\n'))
	b.size += n
}

func (b *book) rewrite(all map[string]*lease) {
	b.close()
	f, err := os.OpenFile(b.path+".new", os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return
	}
	b.file, b.size = f, 0
	for _, receipt := range b.order {
		b.add(entry{Receipt: receipt, Answer: b.answered[receipt]})
	}
	for _, l := range all {
		b.add(l.entry())
	}
	if err := os.Rename(b.path+".new", b.path); err != nil {
		b.close()
	}
}

func (b *book) close() {
	if b.file != nil {
		_ = b.file.Close()
		b.file = nil
	}
}
