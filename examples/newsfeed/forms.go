package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"outlog/store"
)

// fanCount is how many made-up followers the page can give an author, so that a fan-out takes a while.
const fanCount = 100_000

// resultAnchors lead to the results that a phone shows far from their forms.
var resultAnchors = map[string]string{"post": "#fan-outs", "fans": "#post"}

// serveForm carries out a form, and redirects to the page, so that a reload repeats nothing.
func (f *Feed) serveForm(w http.ResponseWriter, r *http.Request) {
	page := f.newPage(r)
	author, err := f.submit(w, r, page)
	hasUnsentPost := r.PostForm.Get("do") != "post" && r.PostForm.Get("body") != ""
	if err == nil {
		page.Author = author
		if !hasUnsentPost {
			location := page.URL()
			if r.PostForm.Get("do") == "post" { // This lets the page's script clear its draft.
				location += "&posted=" + url.QueryEscape(r.PostForm.Get("key"))
			}

			// http.Redirect would make the URL absolute, and so lose a proxy's prefix.
			w.Header().Set("Location", location+resultAnchors[r.PostForm.Get("do")])
			w.WriteHeader(http.StatusSeeOther)
			return
		}
	}

	page.AnswersForm = true

	// Show the form again as it was filled in. After an outage it keeps its key, because the post may
	// have been stored.
	_, isRefused := errors.AsType[*InputError](err)
	for name, values := range r.PostForm {
		if name != "key" || !isRefused {
			page.Form[name] = values
		}
	}
	f.renderPage(w, r, page, err)
}

// submit carries out a form, and returns the author whom it concerns. If the form names a user, the page shows that one.
func (f *Feed) submit(w http.ResponseWriter, r *http.Request, page *webPage) (author string, err error) {
	r.Body = http.MaxBytesReader(w, r.Body, maxRequestBytes)
	if err := r.ParseForm(); err != nil {
		return "", badRequest("request", fmt.Sprintf("must be a URL-encoded form of at most %d bytes", maxRequestBytes))
	}

	ctx, form := r.Context(), r.PostForm
	switch action := form.Get("do"); action {
	case "post":
		author = nameIn(form, "author_id")
		body := strings.ReplaceAll(form.Get("body"), "\r\n", "\n") // Browsers send CRLF.
		return author, f.submitPost(ctx, form["key"], author, body)
	case "fans":
		author = nameIn(form, "author_id")
		return author, f.addFans(ctx, author)
	case "follow", "unfollow":
		author = nameIn(form, "followee")
		if form.Has("user") {
			page.User = nameIn(form, "user")
		}
		user := page.User
		if err := checkFollow(user, author); err != nil {
			return "", err
		}
		if action == "unfollow" {
			return author, f.Unfollow(ctx, user, author)
		}
		return author, f.Follow(ctx, user, author)
	}
	return "", badRequest("do", "must be post, follow, unfollow or fans")
}

// nameIn returns a user's name from a form or a query. A phone's keyboard adds a space after a word.
func nameIn(values url.Values, field string) string { return strings.TrimSpace(values.Get(field)) }

func (f *Feed) submitPost(ctx context.Context, keys []string, author, body string) error {
	key, keyErr := parseKey("key", keys)
	if err := errors.Join(keyErr, checkName("author_id", author), checkText(body)); err != nil {
		return err
	}

	_, err := f.postOnce(ctx, key, author, body)
	if errors.Is(err, errKeyReused) {
		return badRequest("form", "has already sent another post; send it again to post this one too")
	}
	return err
}

// addFans makes the users fan-1, fan-2 and so on follow an author, in short transactions.
func (f *Feed) addFans(ctx context.Context, author string) error {
	const fansPerTx = 1000
	const insert = `
		WITH RECURSIVE fans (n) AS (SELECT ?2 UNION ALL SELECT n + 1 FROM fans LIMIT ?3)
		INSERT OR IGNORE INTO follows (followee_id, follower_id, since_post)
		SELECT ?1, 'fan-' || n, ` + newestPostSQL + ` FROM fans`

	if err := checkName("author_id", author); err != nil {
		return err
	}

	for first := 1; first <= fanCount; first += fansPerTx {
		err := f.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, insert, author, first, fansPerTx)
			return err
		})
		if err != nil {
			return fmt.Errorf("add followers: %w", err)
		}
	}
	return nil
}
