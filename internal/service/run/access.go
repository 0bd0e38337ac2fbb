package run

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"outlog/internal/admin/console"
	"outlog/internal/base/human"
	"outlog/internal/base/web"
	"outlog/internal/deliver"
	"outlog/internal/engine/dispatch"
)

// routeTokenFinder returns a function that finds the extra token that a request's route accepts: a
// pull target's own token, or postToken for POST /events. Other routes have none. It matches
// requests with a ServeMux, so that it parses paths exactly as the real routes do.
func scopedToken(targets *deliver.Set, post string) func(*http.Request) string {
	const postEvents = "POST /events"
	mux := http.NewServeMux()
	for _, pattern := range []string{postEvents, "POST /pull/{name}", "POST /pull/{name}/{verb}"} {
		mux.Handle(pattern, http.NotFoundHandler())
	}

	return func(r *http.Request) string {
		switch _, pattern := mux.Handler(r); pattern {
		case "":
			return ""
		case postEvents:
			return post
		}

		segment, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/pull/"), "/")
		return targets.Token(segment)
	}
}

// warnOfShortTokens logs a warning for each pull target whose token could be guessed.
func (r *Runner) warnOfShortTokens(c *Config) {
	for _, t := range c.Targets {
		web.WarnIfShort(r.log, "deliver."+t.Name+".token", t.Token)
	}
}

// withConsoleTargets is middleware that makes the configured targets available to the console.
func (r *Runner) withTargets(next http.Handler) http.Handler {
	return console.WithService(next, consoleTargets{r.targets, r.config})
}

// consoleTargets implements console.Service.
type consoleTargets struct {
	set     *deliver.Set
	started *Config // It is only used to redact paths, which a reload cannot change.
}

func (c consoleTargets) Redact(text string) string { return c.started.Redact(text) }

func (c consoleTargets) Targets() (list []console.Target) {
	for _, t := range c.set.List() {
		list = append(list, console.Target{
			Name:     t.Name,
			Kind:     t.Kind,
			To:       t.Host,
			Types:    t.Types,
			Rate:     t.Rate,
			Testable: t.CanTest,
			Skipped:  c.set.Skipped(t.Name),
		})
	}
	return list
}

func (c consoleTargets) SendTest(ctx context.Context, name string) (string, error) {
	r, err := c.set.SendTest(ctx, name)
	if err != nil {
		return "", err
	}

	text := fmt.Sprintf("%s after %s", r.Status, human.Duration(r.Duration))
	if r.Response != "" {
		text += ": " + r.Response
	}
	if r.Verdict != dispatch.Delivered {
		return "", errors.New(text)
	}
	return text, nil
}
