package run

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/web"
	"outlog/internal/health"
	"outlog/node"
)

// access returns the credentials of the HTTP server. Without the setting `token`, it has a generated one,
// which is known unless that is empty.
func (c *Config) access(known string) web.Access {
	return c.Access.WithGeneratedToken(node.DatabasePath(c.Dir), known)
}

// chooseToken sets the credentials of the HTTP server, and stores a generated token.
func (r *Runner) chooseToken() {
	known := ""
	if r.opts.Application != nil {
		known = r.opts.Application.generatedToken
	}
	config := r.currentConfig()
	r.access = config.access(known)

	database := node.DatabasePath(config.Dir)
	if !r.access.IsGenerated() {
		_ = os.Remove(platform.TokenFile(database)) // If it stays, its token is only refused.
		return
	}
	r.access.StoreToken(database, r.log)
	r.access.ProjectDir = platform.Absolute(filepath.Dir(config.File))
	r.access.OnRefusal = r.recordRefusal
	r.access.OnPass = r.recordPass
}

const (
	postEventsRoute = "/events"
	pullRoutePrefix = "/pull/"

	// refusalMemory is how long health reports a refused request.
	refusalMemory = time.Hour
	// tokenSearchTime is how long a worker may take to find the token after its first refusal.
	tokenSearchTime = 2 * time.Second
)

// writeRoute returns "/events" for a post, "/pull/NAME" for a request of a pull target's worker, and
// otherwise "".
func (r *Runner) writeRoute(request *http.Request) string {
	if request.Method != http.MethodPost {
		return ""
	}
	if request.URL.Path == postEventsRoute {
		return postEventsRoute
	}

	rest, isPull := strings.CutPrefix(request.URL.Path, pullRoutePrefix)
	name, _, _ := strings.Cut(rest, "/")
	if isPull && r.node.Consumer(name) != nil {
		return pullRoutePrefix + name
	}
	return ""
}

func (r *Runner) recordRefusal(request *http.Request) {
	if route := r.writeRoute(request); route != "" {
		r.refusals.add(route, time.Now())
	}
}

// recordPass forgets the refusals that a request with a valid token shows to be harmless. A target that has
// a worker loses nothing. And some HTTP libraries send a password only after a 401.
func (r *Runner) recordPass(request *http.Request) {
	route := r.writeRoute(request)
	_, _, hasPassword := request.BasicAuth()
	switch {
	case strings.HasPrefix(route, pullRoutePrefix):
		r.refusals.forget(route)
	case route == postEventsRoute && hasPassword:
		r.refusals.retract(route, time.Now())
	}
}

// refusalReasons reports the posts and pulls that lacked the generated token. A script that ignores the
// response would otherwise lose its events unnoticed.
func (r *Runner) refusalReasons(context.Context) (reasons []node.Reason) {
	recent := r.refusals.recent(time.Now())
	for _, route := range slices.Sorted(maps.Keys(recent)) {
		if route != postEventsRoute && time.Since(recent[route].firstAt) < tokenSearchTime {
			continue
		}

		detail := fmt.Sprintf("refused %s to %s without the token",
			human.Count(recent[route].count, "request", "requests"), route)
		advice := "give the worker OUTLOG_TOKEN"
		if route == postEventsRoute {
			advice = "post those events again, with the header Authorization: Bearer TOKEN"
		}
		advice += "; the token is in " + r.currentConfig().Redact(relativePath(r.access.TokenFile))
		reasons = append(reasons, health.RequestsRefused.ReasonSince("POST "+route, recent[route].firstAt, detail, advice))
	}
	return reasons
}

// refusalTracker counts the refused requests of each route. It is safe for concurrent use.
type refusalTracker struct {
	mu      sync.Mutex
	byRoute map[string]refusals
}

type refusals struct {
	count           int64
	firstAt, lastAt time.Time
}

func (t *refusalTracker) add(route string, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.byRoute == nil {
		t.byRoute = map[string]refusals{}
	}
	entry := t.byRoute[route]
	if now.Sub(entry.lastAt) > refusalMemory {
		entry = refusals{firstAt: now}
	}
	entry.count++
	entry.lastAt = now
	t.byRoute[route] = entry
}

// retract takes back one refusal, if its client may just have repeated the request.
func (t *refusalTracker) retract(route string, now time.Time) {
	const repeatedWithin = 10 * time.Second

	t.mu.Lock()
	defer t.mu.Unlock()

	if entry := t.byRoute[route]; entry.count > 0 && now.Sub(entry.lastAt) < repeatedWithin {
		entry.count--
		t.byRoute[route] = entry
	}
}

func (t *refusalTracker) forget(route string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byRoute, route)
}

// recent returns the routes with a refusal within refusalMemory.
func (t *refusalTracker) recent(now time.Time) map[string]refusals {
	t.mu.Lock()
	defer t.mu.Unlock()

	maps.DeleteFunc(t.byRoute, func(_ string, entry refusals) bool {
		return entry.count == 0 || now.Sub(entry.lastAt) > refusalMemory
	})
	return maps.Clone(t.byRoute)
}
