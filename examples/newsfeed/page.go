package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	_ "embed"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"strings"
	"time"

	"outlog/store"
)

// The page shows this many posts of the feed, and this many fan-outs.
const pageRows = 5

// maxListedFollowees limits the page's list of whom the user follows.
const maxListedFollowees = 100

//go:embed page.html
var pageHTML string

var pageTemplate = template.Must(template.New("page").Parse(pageHTML))

// webPage is the data of page.html.
type webPage struct {
	Nonce    string // lets the page's own script and style run
	PageSize int
	Form     url.Values
	Problem  string // why a form was refused, or ""

	// AnswersForm is set if the page is the response to a POST, whose address lacks the author.
	AnswersForm bool

	User, Author         string // the reader, and the user whom the last form has named
	IsFollowing, HasFans bool
	Followees            []string
	HasMoreFollowees     bool
	Entries              []Entry
	Older                int64 // the cursor of the next page, or 0
	FanOuts              []fanOutProgress
}

// URL returns the relative address at which GET shows the same user and author.
func (p *webPage) URL() string {
	return "./?" + url.Values{"user": {p.User}, "author": {p.Author}}.Encode()
}

// fanOutProgress says how far a post has come.
type fanOutProgress struct {
	PostID    int64
	AuthorID  string
	Pages     int // the finished ones
	Followers int // in the full pages
	IsDone    bool
	Duration  time.Duration

	Failure     string // the state and the error of a page that has failed, or ""
	IsAbandoned bool   // no event is left to continue it, as after a discard
}

// newPage returns a page with empty forms. Its idempotency key makes a form that is sent twice post once.
func (f *Feed) newPage(r *http.Request) *webPage {
	author := cmp.Or(nameIn(r.URL.Query(), "author"), "star")
	return &webPage{
		Nonce:    rand.Text(),
		PageSize: f.pageSize,
		User:     cmp.Or(nameIn(r.URL.Query(), "user"), "reader"),
		Author:   author,
		Form:     url.Values{"key": {f.Store().NewID()}, "author_id": {author}, "followee": {author}},
	}
}

func (f *Feed) servePage(w http.ResponseWriter, r *http.Request) {
	page := f.newPage(r)
	f.renderPage(w, r, page, errors.Join(checkName("user", page.User), checkName("author", page.Author)))
}

// fieldLabels has the page's names for the fields of the API.
var fieldLabels = map[string]string{
	"user": "User", "follower": "User", "followee": "Followee", "author": "Author", "author_id": "Author", "body": "Body",
}

// renderPage responds with the page. It shows requestErr, unless that is nil.
func (f *Feed) renderPage(w http.ResponseWriter, r *http.Request, page *webPage, requestErr error) {
	status := http.StatusOK
	if requestErr != nil {
		var field string
		status, page.Problem, field = problemOf(requestErr)
		if label, hasLabel := fieldLabels[field]; hasLabel {
			page.Problem = label + strings.TrimPrefix(page.Problem, field)
		}
	}
	if err := f.readPage(r, page); err != nil {
		writeError(w, err)
		return
	}

	var body bytes.Buffer
	if err := pageTemplate.Execute(&body, page); err != nil {
		writeError(w, err)
		return
	}

	w.Header().Set("Content-Security-Policy", fmt.Sprintf("default-src 'none'; script-src 'nonce-%s'; "+
		"style-src 'nonce-%[1]s'; connect-src 'self'; form-action 'self'; frame-ancestors 'none'", page.Nonce))
	writeHeader(w, status, "text/html; charset=utf-8")
	_, _ = body.WriteTo(w) // This fails only if the client has disconnected.
}

func (f *Feed) readPage(r *http.Request, page *webPage) (err error) {
	const selectFollows = `
		SELECT EXISTS (SELECT 1 FROM follows WHERE followee_id = ?1 AND follower_id = ?2),
			EXISTS (SELECT 1 FROM follows WHERE followee_id = ?1 AND follower_id = 'fan-' || ?3)`

	ctx := r.Context()
	beforeID, _, err := parsePaging(url.Values{"before": {r.URL.Query().Get("before")}})
	if err != nil {
		return err
	}
	if page.Entries, page.Older, err = f.Read(ctx, page.User, beforeID, pageRows); err != nil {
		return err
	}
	if page.FanOuts, err = f.latestFanOuts(ctx); err != nil {
		return err
	}

	if page.Followees, err = f.followees(ctx, page.User, maxListedFollowees+1); err != nil {
		return err
	}
	if len(page.Followees) > maxListedFollowees {
		page.HasMoreFollowees = true
		page.Followees = page.Followees[:maxListedFollowees]
	}

	row := f.Store().Reader().QueryRowContext(ctx, selectFollows, page.Author, page.User, fanCount)
	return row.Scan(&page.IsFollowing, &page.HasFans)
}

// followees returns the users whom a user follows.
func (f *Feed) followees(ctx context.Context, user string, limit int) ([]string, error) {
	const query = `SELECT followee_id FROM follows WHERE follower_id = ? ORDER BY followee_id LIMIT ?`

	scan := func(rows *sql.Rows, name *string) error { return rows.Scan(name) }
	return store.All(ctx, f.Store().Reader(), scan, query, user, limit)
}

// latestFanOuts returns the progress of the newest posts. Each full page appends one event to its post,
// so the post's version gives the progress without counting any entries.
func (f *Feed) latestFanOuts(ctx context.Context) ([]fanOutProgress, error) {
	const query = `
		SELECT p.id, p.author_id, coalesce(a.version - 1, 0), p.delivered_at - p.created_at,
			coalesce(k.state || ': ' || nullif(k.last_error, ''), ''),
			k.event_id IS NULL AND coalesce(a.last_position, 0) <= coalesce(c.position, 0)
		FROM posts p
			LEFT JOIN outlog_aggregates a ON a.aggregate_type = 'post' AND a.aggregate_id = p.id || ''
			LEFT JOIN outbox o ON o.position = a.last_position
			LEFT JOIN outlog_parked k ON k.consumer = 'feeds' AND k.event_id = o.event_id
			LEFT JOIN outlog_consumers c ON c.name = 'feeds'
		ORDER BY p.id DESC
		LIMIT ?`

	scan := func(rows *sql.Rows, p *fanOutProgress) error {
		var micros sql.Null[int64]
		if err := rows.Scan(&p.PostID, &p.AuthorID, &p.Pages, &micros, &p.Failure, &p.IsAbandoned); err != nil {
			return err
		}

		p.Followers = p.Pages * f.pageSize
		if micros.Valid {
			p.IsDone = true
			p.Pages++ // The last page appends no event.
			p.Duration = roundForDisplay(time.Duration(micros.V) * time.Microsecond)
		}
		return nil
	}
	return store.All(ctx, f.Store().Reader(), scan, query, pageRows)
}

// roundForDisplay keeps one decimal of a duration's seconds or milliseconds.
func roundForDisplay(d time.Duration) time.Duration {
	if d >= time.Second {
		return d.Round(100 * time.Millisecond)
	}
	return d.Round(100 * time.Microsecond)
}
