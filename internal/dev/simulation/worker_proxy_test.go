//go:build unix

package simulation

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"outlog/internal/base/platform"
)

// workerLease is the lease for which the workers in testdata ask.
const workerLease = 2 * time.Second

// job is an event at the pull targets.
type job struct {
	id       string // "" until it is leased
	previous *job   // of its aggregate, or nil
	next     *job
	leases   []*lease

	isInvoice bool

	revokedBefore time.Time // An operator may have ended the leases that began before.

	isCancelled bool // An operator may have cancelled it.
	maxLeases   int  // It is 0 until `outlog cancel` has called the job given up.
}

// lease is what the proxy knows about one attempt.
type lease struct {
	job       *job
	target    string
	trace     string    // the file to which the attempt writes while it runs
	askedAt   time.Time // outlog has granted it after this time,
	renewedAt time.Time // and has last renewed it after this one

	answer        string // "ack" or "nack" once the worker has sent one
	answeredAt    time.Time
	stepsAtAnswer int64
	isAccepted    bool // outlog has responded to its ack with 200.
}

// mayBeFinished reports whether the job is acknowledged or cancelled.
func (j *job) mayBeFinished() bool { return j.isCancelled || j.hasAck() }

func (j *job) hasAck() bool {
	for _, l := range j.leases {
		if l.answer == "ack" {
			return true
		}
	}
	return false
}

// mayBeOver reports whether outlog may regard the lease as ended.
func (l *lease) mayBeOver() bool {
	return l.answer != "" || time.Since(l.renewedAt) >= workerLease || l.askedAt.Before(l.job.revokedBefore)
}

func (l *lease) String() string {
	return fmt.Sprintf("(from %s after %s, %q at %s, accepted: %t)",
		l.target, l.askedAt.Format(time.StampMilli), l.answer, l.answeredAt.Format(time.StampMilli), l.isAccepted)
}

func (l *lease) steps() int64 {
	info, err := os.Stat(l.trace)
	if err != nil {
		return 0
	}
	return info.Size()
}

// workerProxy stands between the workers and outlog, and judges both. A worker's URL has its number as the path.
type workerProxy struct {
	dir string

	mu         sync.Mutex
	random     *rand.Rand
	serviceURL string
	cutUntil   map[string]time.Time // by worker
	isCalm     bool                 // All jobs are short, and succeed.
	jobs       []*job               // by the number in the payload
	leases     map[string]*lease    // by receipt
	faults     []string
}

func (p *workerProxy) with(do func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	do()
}

func (p *workerProxy) faultf(format string, args ...any) {
	p.faults = append(p.faults, time.Now().Format(time.StampMilli)+" "+fmt.Sprintf(format, args...))
}

func (p *workerProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	askedAt := time.Now()
	worker, route, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	body, _ := io.ReadAll(r.Body)
	var request struct{ Receipts []string }
	_ = json.Unmarshal(body, &request) // A killed worker may have sent half of it.

	var url string
	p.with(func() {
		if askedAt.After(p.cutUntil[worker]) {
			url = p.serviceURL + "/" + route + "?" + r.URL.RawQuery
			p.noteRequest(path.Base(route), request.Receipts)
		}
	})

	response, text, err := forward(r, url, body)
	if err != nil {
		http.Error(w, "Bad Gateway", http.StatusBadGateway)
		return
	}
	if response.StatusCode == http.StatusOK {
		p.with(func() {
			p.noteAccepted(path.Base(route), request.Receipts, askedAt)
			text = p.noteLeases(strings.Split(route, "/")[1], text, askedAt)
		})
	}

	w.Header().Set("Content-Type", response.Header.Get("Content-Type"))
	w.WriteHeader(response.StatusCode)
	_, _ = w.Write(text)
}

func forward(r *http.Request, url string, body []byte) (*http.Response, []byte, error) {
	request, err := http.NewRequestWithContext(r.Context(), http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	return response, text, err
}

// noteRequest records a worker's answers.
func (p *workerProxy) noteRequest(action string, receipts []string) {
	for _, receipt := range receipts {
		l := p.leases[receipt]
		if action == "extend" || l.answer != "" {
			continue
		}

		l.answer = action
		l.answeredAt = time.Now()
		l.stepsAtAnswer = l.steps()
		if action == "ack" && !platform.Exists(l.trace+".done") {
			p.faultf("%s is acknowledged, but has not finished", l.job.id)
		}
	}
}

func (p *workerProxy) noteAccepted(action string, receipts []string, askedAt time.Time) {
	for _, receipt := range receipts {
		switch action {
		case "extend":
			p.leases[receipt].renewedAt = askedAt
		case "ack":
			p.leases[receipt].isAccepted = true
		}
	}
}

// noteLeases judges the events of a response, and returns it with payloads that tell each attempt what to do.
func (p *workerProxy) noteLeases(target string, text []byte, askedAt time.Time) []byte {
	var response struct {
		Events []map[string]any `json:"events"`
	}
	if json.Unmarshal(text, &response) != nil || len(response.Events) == 0 {
		return text
	}

	for _, event := range response.Events {
		j := p.jobs[int(event["payload"].(float64))]
		j.id = event["event_id"].(string)
		p.checkMayBegin(j)

		l := &lease{job: j, target: target, trace: filepath.Join(p.dir, strconv.Itoa(len(p.leases))), askedAt: askedAt, renewedAt: askedAt}
		j.leases = append(j.leases, l)
		p.leases[event["receipt"].(string)] = l
		event["payload"] = p.choosePayload(l)
	}
	text, _ = json.Marshal(response) // It has just been decoded.
	return text
}

// checkMayBegin checks the order of a job's aggregate, and that none of its attempts may still be running.
func (p *workerProxy) checkMayBegin(j *job) {
	if j.previous != nil && !j.previous.mayBeFinished() {
		p.faultf("%s has overtaken an earlier job", j.id)
	}
	if j.next != nil && len(j.next.leases) > 0 {
		p.faultf("%s runs after a later job", j.id)
	}

	for earlier := j; earlier != nil; earlier = earlier.previous {
		for _, l := range earlier.leases {
			if !l.mayBeOver() {
				p.faultf("%s begins while %s is leased", j.id, earlier.id)
			}
		}
	}
}

func (p *workerProxy) choosePayload(l *lease) map[string]any {
	steps, outcome := 1, ""
	if !p.isCalm {
		steps = []int{1, 5, 20, 70}[p.random.IntN(4)]
	}
	if !p.isCalm && p.random.IntN(5) == 0 {
		outcome = []string{"fail", "fail", "later", "later", "limit", "outage"}[p.random.IntN(6)]
	}
	return map[string]any{"trace": l.trace, "steps": steps, "outcome": outcome}
}

// checkEnd returns all faults, once the workers have stopped.
func (p *workerProxy) checkEnd() []string {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, j := range p.jobs {
		isAccepted := slices.ContainsFunc(j.leases, func(l *lease) bool { return l.isAccepted })
		if j.maxLeases > 0 && (len(j.leases) > j.maxLeases || isAccepted) {
			p.faultf("%s is given up, but has run again or was accepted: %v", j.id, j.leases)
		}
		for i, l := range j.leases {
			if l.isAccepted && i < len(j.leases)-1 {
				p.faultf("%s has run again after its result was accepted: %v", j.id, j.leases)
			}
			if l.answer != "" && l.steps() > l.stepsAtAnswer {
				p.faultf("an attempt of %s has continued after its %s", j.id, l.answer)
			}
		}
	}
	return p.faults
}
