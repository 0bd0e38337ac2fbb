package browser

import (
	"context"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"outlog/ops"
)

// inputMethod is a way to use a page: it presses the button or link that an XPath finds, or types
// text into that field.
type inputMethod func(t *testing.T, tab context.Context, at, text string)

func mouse(t *testing.T, tab context.Context, at, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(tab, stepTimeout)
	defer cancel()

	// A page that refreshes itself may replace the element after it was found. Click then fails without clicking.
	err := chromedp.Do(ctx, chromedp.Click(at, chromedp.NodeVisible))
	for err != nil && ctx.Err() == nil {
		time.Sleep(50 * time.Millisecond)
		err = chromedp.Do(ctx, chromedp.Click(at, chromedp.NodeVisible))
	}
	require.NoError(t, err)

	if text != "" {
		typeOver(t, tab, text)
	}
}

func keyboard(t *testing.T, tab context.Context, at, text string) {
	t.Helper()
	do(t, tab, chromedp.Query(at, chromedp.NodeVisible))
	const has = `document.evaluate(AT, document, null, 9).singleNodeValue === document.activeElement`
	for range 200 {
		do(t, tab, chromedp.KeyEvent(kb.Tab))
		if resultOf(t, tab, chromedp.Evaluate[bool](strings.ReplaceAll(has, "AT", "`"+at+"`"))) {
			require.NotEqual(t, "none", resultOf(t, tab, chromedp.Evaluate[string](`getComputedStyle(document.activeElement).outlineStyle`)), "the focus shows")
			if text != "" {
				typeOver(t, tab, text)
			} else {
				do(t, tab, chromedp.KeyEvent(kb.Enter))
			}
			return
		}
	}
	t.Fatalf("the keyboard does not reach %s", at)
}

// typeOver replaces the text of the field that has the focus.
func typeOver(t *testing.T, tab context.Context, text string) {
	t.Helper()
	n := resultOf(t, tab, chromedp.Evaluate[int](`document.activeElement.value.length`))
	do(t, tab, chromedp.KeyEvent(kb.End, chromedp.KeyModifiers(kb.ModifierCtrl)), chromedp.KeyEvent(strings.Repeat(kb.Backspace, n)+text))
}

func button(text string) string { return `(//main//button[normalize-space()="` + text + `"])[1]` }

// inList is the first button with a text in the list of deliveries.
func inList(text string) string { return `(//main//td//button[normalize-space()="` + text + `"])[1]` }

func field(name string) string { return `//main//*[@name="` + name + `"][not(@type="hidden")]` }

// TestActions: everything that a person can do at 3 a.m. works on a phone, without
// script, by touch as by keyboard, and hostile text stays text.
func TestActions(t *testing.T) {
	chromium := startBrowser(t)
	for name, by := range map[string]inputMethod{"mouse": mouse, "keyboard": keyboard} {
		t.Run(name, func(t *testing.T) {
			(&operatorSession{newShop(t, ops.Options{}), openTab(t, chromium, 390, false), by}).performActions(t)
		})
	}
}

// operatorSession is an operator's browser tab, which is as wide as a phone.
type operatorSession struct {
	*shop
	tab   context.Context
	input inputMethod
}

func (session *operatorSession) open(t *testing.T, path string) {
	t.Helper()
	do(t, session.tab, chromedp.Navigate(session.url+path))
	session.checkPage(t)
}

// checkPage checks what all pages promise.
func (session *operatorSession) checkPage(t *testing.T) {
	t.Helper()
	require.NotEqual(t, "hacked", resultOf(t, session.tab, chromedp.Evaluate[string](`document.title`)))
	require.LessOrEqual(t, resultOf(t, session.tab, chromedp.Evaluate[int](`document.documentElement.scrollWidth - document.documentElement.clientWidth`)), 0, "nothing is outside of the screen")
	require.Empty(t, resultOf(t, session.tab, chromedp.Evaluate[string](`[...document.querySelectorAll("h1, h2, h3")].filter((h, i, all) => h.tagName[1] - (all[i - 1]?.tagName[1] ?? 0) > 1).map(h => h.innerText).join()`)), "no heading skips a level")
	require.Empty(t, resultOf(t, session.tab, chromedp.Evaluate[string](`[...document.querySelectorAll("input:not([type=hidden]), textarea")].filter(f => !f.labels.length && !f.ariaLabel).map(f => f.name).join()`)), "each field has a label")
}

// pressAndConfirm presses a button, fills in the form that it leads to, and confirms.
func (session *operatorSession) pressAndConfirm(t *testing.T, first, confirm string, fields ...string) {
	t.Helper()
	session.input(t, session.tab, first, "")
	do(t, session.tab, chromedp.Query(`//main//textarea[@name="reason"]`, chromedp.NodeVisible))
	session.checkPage(t)
	for i := 0; i < len(fields); i += 2 {
		session.input(t, session.tab, field(fields[i]), fields[i+1])
	}
	session.pressForResult(t, button(confirm))
}

// pressForResult presses a button that acts at once, on a page without a result, and returns the result.
func (session *operatorSession) pressForResult(t *testing.T, at string) string {
	t.Helper()
	session.input(t, session.tab, at, "")
	do(t, session.tab, chromedp.Query(`//main//*[@role="status"]`, chromedp.NodeVisible))
	session.checkPage(t)
	return resultOf(t, session.tab, chromedp.Evaluate[string](`document.querySelector("[role=status]").innerText`))
}

// awaitQuery waits until a query returns the expected value.
func (session *operatorSession) awaitQuery(t *testing.T, want, query string, args ...any) {
	t.Helper()
	got := ""
	require.Eventually(t, func() bool {
		require.NoError(t, session.node.Store().Reader().QueryRow(query, args...).Scan(&got))
		return got == want
	}, stepTimeout, 10*time.Millisecond, query)
}

const (
	dead      = `SELECT count(*) FROM outlog_parked WHERE state = 'dead'`
	discarded = `SELECT count(*) FROM outlog_discards`
)

func (session *operatorSession) performActions(t *testing.T) {
	place := "/consumer/" + url.PathEscape(name)
	why := "sold out " + hostile

	id := session.append("1", "bad "+hostile, "next")[0]
	session.open(t, "/event/"+id)
	session.pressAndConfirm(t, button("Correct the payload…"), "Retry with this payload", "payload", `"good"`, "reason", why)
	session.awaitQuery(t, "0", `SELECT count(*) FROM outlog_parked`) // also the next one was handled

	id = session.append(hostile, "bad")[0]
	session.open(t, "/event/"+id)
	session.pressAndConfirm(t, button("Give up…"), "Give up", "reason", why)
	session.awaitQuery(t, "1", discarded)
	session.append("2", "bad")
	session.append("3", "bad")
	session.open(t, place)
	session.pressAndConfirm(t, button("Give up…"), "Give up", "reason", why) // both, which have the same error
	session.awaitQuery(t, "3", discarded)
	session.append("4", "bad")
	session.append("5", "a bad one")
	session.open(t, place)
	session.pressAndConfirm(t, button("Give up all…"), "Give up", "reason", why)
	session.awaitQuery(t, "5", discarded)

	id = session.append("6", "bad")[0]
	session.append("7", "bad")
	session.append("8", "a bad one")
	session.repaired.Store(true)
	session.open(t, "/event/"+id)
	session.pressForResult(t, button("Retry now"))
	session.awaitQuery(t, "2", dead)
	session.open(t, place)
	session.pressAndConfirm(t, button("Retry all…"), "Retry now")
	session.awaitQuery(t, "0", dead)
	session.repaired.Store(false)
	session.append("9", "bad")
	session.repaired.Store(true)
	session.open(t, place)
	session.pressAndConfirm(t, button("Retry…"), "Retry now")
	session.awaitQuery(t, "0", dead)

	session.open(t, place)
	session.pressAndConfirm(t, button("Pause…"), "Pause", "reason", why)
	session.awaitQuery(t, "1 "+why, `SELECT paused || ' ' || paused_reason FROM outlog_consumers`)
	session.open(t, place)
	session.pressForResult(t, button("Resume"))
	session.awaitQuery(t, "0 ", `SELECT paused || ' ' || paused_reason FROM outlog_consumers`)
	session.input(t, session.tab, field("to"), "beginning")
	session.pressAndConfirm(t, button("Reset…"), "Reset")
	session.awaitQuery(t, "2", `SELECT generation FROM outlog_consumers`)

	session.open(t, "/history")
	require.Contains(t, resultOf(t, session.tab, chromedp.Evaluate[string](`document.body.innerText`)), why)
	session.input(t, session.tab, `//input[@name="q"]`, id)
	do(t, session.tab, chromedp.KeyEvent(kb.Enter), chromedp.Query(`//main//h2[text()="Payload"]`, chromedp.NodeVisible))
}
