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

// hand is a way to use a page: it presses the button or link that an XPath finds, or types
// text into that field.
type hand func(t *testing.T, tab context.Context, at, text string)

func mouse(t *testing.T, tab context.Context, at, text string) {
	t.Helper()
	do(t, tab, chromedp.Click(at, chromedp.NodeVisible))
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
		if ask(t, tab, chromedp.Evaluate[bool](strings.ReplaceAll(has, "AT", "`"+at+"`"))) {
			require.NotEqual(t, "none", ask(t, tab, chromedp.Evaluate[string](`getComputedStyle(document.activeElement).outlineStyle`)), "the focus shows")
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
	n := ask(t, tab, chromedp.Evaluate[int](`document.activeElement.value.length`))
	do(t, tab, chromedp.KeyEvent(kb.End, chromedp.KeyModifiers(kb.ModifierCtrl)), chromedp.KeyEvent(strings.Repeat(kb.Backspace, n)+text))
}

func button(text string) string { return `(//main//button[normalize-space()="` + text + `"])[1]` }

// inList is the first button with a text in the list of deliveries.
func inList(text string) string { return `(//main//td//button[normalize-space()="` + text + `"])[1]` }

func field(name string) string { return `//main//*[@name="` + name + `"][not(@type="hidden")]` }

// TestActions: everything that a person can do at 3 a.m. works on a phone, without
// script, by touch as by keyboard, and hostile text stays text.
func TestActions(t *testing.T) {
	chromium := browser(t)
	for name, by := range map[string]hand{"mouse": mouse, "keyboard": keyboard} {
		t.Run(name, func(t *testing.T) { (&night{newShop(t, ops.Options{}), tab(t, chromium, 390, false), by}).work(t) })
	}
}

// night is a person with a phone.
type night struct {
	*shop
	tab context.Context
	use hand
}

func (n *night) open(t *testing.T, path string) {
	t.Helper()
	do(t, n.tab, chromedp.Navigate(n.url+path))
	n.look(t)
}

// look checks what all pages promise.
func (n *night) look(t *testing.T) {
	t.Helper()
	require.NotEqual(t, "hacked", ask(t, n.tab, chromedp.Evaluate[string](`document.title`)))
	require.LessOrEqual(t, ask(t, n.tab, chromedp.Evaluate[int](`document.documentElement.scrollWidth`)), 390, "nothing is outside of the screen")
	require.Empty(t, ask(t, n.tab, chromedp.Evaluate[string](`[...document.querySelectorAll("h1, h2, h3")].filter((h, i, all) => h.tagName[1] - (all[i - 1]?.tagName[1] ?? 0) > 1).map(h => h.innerText).join()`)), "no heading skips a level")
	require.Empty(t, ask(t, n.tab, chromedp.Evaluate[string](`[...document.querySelectorAll("input:not([type=hidden]), textarea")].filter(f => !f.labels.length && !f.ariaLabel).map(f => f.name).join()`)), "each field has a label")
}

// press presses a button, fills in the form that it leads to, and confirms.
func (n *night) press(t *testing.T, first, confirm string, fields ...string) {
	t.Helper()
	n.use(t, n.tab, first, "")
	do(t, n.tab, chromedp.Query(`//main//textarea[@name="reason"]`, chromedp.NodeVisible))
	n.look(t)
	for i := 0; i < len(fields); i += 2 {
		n.use(t, n.tab, field(fields[i]), fields[i+1])
	}
	n.tap(t, button(confirm))
}

// tap presses a button that acts at once, on a page without a result, and returns the result.
func (n *night) tap(t *testing.T, at string) string {
	t.Helper()
	n.use(t, n.tab, at, "")
	do(t, n.tab, chromedp.Query(`//main//*[@role="status"]`, chromedp.NodeVisible))
	n.look(t)
	return ask(t, n.tab, chromedp.Evaluate[string](`document.querySelector("[role=status]").innerText`))
}

// until waits for what a query says of the database.
func (n *night) until(t *testing.T, want, query string, args ...any) {
	t.Helper()
	got := ""
	require.Eventually(t, func() bool {
		require.NoError(t, n.node.Store().Reader().QueryRow(query, args...).Scan(&got))
		return got == want
	}, patience, 10*time.Millisecond, query)
}

const (
	dead      = `SELECT count(*) FROM outlog_parked WHERE state = 'dead'`
	discarded = `SELECT count(*) FROM outlog_attempts WHERE outcome = 'discarded' AND event_id <> ''`
)

func (n *night) work(t *testing.T) {
	place := "/consumer/" + url.PathEscape(name)
	why := "sold out " + hostile

	id := n.append("1", "bad "+hostile, "next")[0]
	n.open(t, "/event/"+id)
	n.press(t, button("Correct the payload…"), "Retry with this payload", "payload", `"good"`, "reason", why)
	n.until(t, "0", `SELECT count(*) FROM outlog_parked`) // also the next one was handled

	id = n.append(hostile, "bad")[0]
	n.open(t, "/event/"+id)
	n.press(t, button("Give up…"), "Give up", "reason", why)
	n.until(t, "1", discarded)
	n.append("2", "bad")
	n.append("3", "bad")
	n.open(t, place)
	n.press(t, button("Give up…"), "Give up", "reason", why) // both, which have the same error
	n.until(t, "3", discarded)
	n.append("4", "bad")
	n.append("5", "a bad one")
	n.open(t, place)
	n.press(t, button("Give up all…"), "Give up", "reason", why)
	n.until(t, "5", discarded)

	id = n.append("6", "bad")[0]
	n.append("7", "bad")
	n.append("8", "a bad one")
	n.repaired.Store(true)
	n.open(t, "/event/"+id)
	n.tap(t, button("Retry now"))
	n.until(t, "2", dead)
	n.open(t, place)
	n.press(t, button("Retry all…"), "Retry now")
	n.until(t, "0", dead)
	n.repaired.Store(false)
	n.append("9", "bad")
	n.repaired.Store(true)
	n.open(t, place)
	n.press(t, button("Retry…"), "Retry now")
	n.until(t, "0", dead)

	n.open(t, place)
	n.press(t, button("Pause…"), "Pause", "reason", why)
	n.until(t, "1 "+why, `SELECT paused || ' ' || paused_reason FROM outlog_consumers`)
	n.open(t, place)
	n.tap(t, button("Resume"))
	n.until(t, "0 ", `SELECT paused || ' ' || paused_reason FROM outlog_consumers`)
	n.use(t, n.tab, field("to"), "beginning")
	n.press(t, button("Reset…"), "Reset")
	n.until(t, "2", `SELECT generation FROM outlog_consumers`)

	n.open(t, "/history")
	require.Contains(t, ask(t, n.tab, chromedp.Evaluate[string](`document.body.innerText`)), why)
	n.use(t, n.tab, `//input[@name="q"]`, id)
	do(t, n.tab, chromedp.KeyEvent(kb.Enter), chromedp.Query(`//main//h2[text()="Payload"]`, chromedp.NodeVisible))
}
