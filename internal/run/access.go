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

// routeTokenFinder returns a function that looks up which restricted token may authorize a request,
// besides the main token. That is the target's own token for /pull/NAME, postToken for POST
// /events, and "" for all other routes.
func routeTokenFinder(targets *deliver.Set, postToken string) func(*http.Request) string {
	const postEvents = "POST /events"
	// This mux only matches paths, exactly as the real routes do. Its handlers never run.
	mux := http.NewServeMux()
	for _, pattern := range []string{postEvents, "POST /pull/{name}", "POST /pull/{name}/{verb}"} {
		mux.Handle(pattern, http.NotFoundHandler())
	}

	return func(r *http.Request) string {
		switch _, pattern := mux.Handler(r); pattern {
		case "":
			return ""
		case postEvents:
			return postToken
		}

		targetName, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/pull/"), "/")
		return targets.Token(targetName)
	}
}

// warnOfShortTokens logs a warning for each pull target whose token could be guessed.
func (r *Runner) warnOfShortTokens(config *Config) {
	for _, t := range config.Targets {
		web.WarnIfShort(r.log, "deliver."+t.Name+".token", t.Token)
	}
}

// withConsoleTargets is middleware that makes the configured targets available to the console.
func (r *Runner) withConsoleTargets(next http.Handler) http.Handler {
	return console.WithService(next, consoleTargets{r.targets, r.currentConfig()})
}

// consoleTargets implements console.Service.
type consoleTargets struct {
	set         *deliver.Set
	startConfig *Config // only used to redact paths, which a reload cannot change
}

func (c consoleTargets) Redact(text string) string { return c.startConfig.Redact(text) }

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

// SendTest sends a test event to the named target, and describes the response for the console. If
// the delivery fails, that description is returned as the error.
func (c consoleTargets) SendTest(ctx context.Context, name string) (string, error) {
	result, err := c.set.SendTest(ctx, name)
	if err != nil {
		return "", err
	}

	text := fmt.Sprintf("%s after %s", result.Status, human.Duration(result.Duration))
	if result.Response != "" {
		text += ": " + result.Response
	}
	if result.Verdict != dispatch.Delivered {
		return "", errors.New(text)
	}
	return text, nil
}
