package browser

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"outlog/ops"
)

func TestCorrectionOfAFailingEvent(t *testing.T) {
	tab := openTab(t, startBrowser(t), 390, false)
	s := newService(t, tab)
	s.status.Store(http.StatusUnprocessableEntity)
	s.insert(t, "1", `{"qty":-1}`)
	s.openWith(t, "/target/crm?state=failing", 1, `//td[@data-is="next attempt"]/time`)
	checkLayout(t, tab, "correction-offered")

	s.status.Store(http.StatusOK)
	s.pressAndConfirm(t, inList("Correct the payload…"), "Retry with this payload", "payload", `{"qty":7}`)
	s.awaitAccepted(t, 1)
	require.Contains(t, s.lastBody.Load(), `{"qty":7}`)

	s.openWith(t, "/history", 1, `//td[contains(., "retried 1 event with a corrected payload")]`)
	checkLayout(t, tab, "correction-history")
	s.openWith(t, "/find?q=order/1", 1, `//button[.="Resend…"]`)
	require.Contains(t, s.text(t), "crm gets a corrected payload, and not the original")
	checkLayout(t, tab, "correction-event")

	s.input(t, tab, button("Resend…"), "")
	do(t, tab, chromedp.Query(`//p[contains(., "crm gets the corrected payload")]`, chromedp.NodeVisible))
}

func (s *service) text(t *testing.T) string {
	return resultOf(t, s.tab, chromedp.Evaluate[string](`document.body.innerText`))
}

func TestRetryThatFailsAgainReturnsToTheList(t *testing.T) {
	tab := openTab(t, startBrowser(t), exampleDesktopWidth, true)
	s := newService(t, tab)
	s.status.Store(http.StatusUnprocessableEntity)
	s.insert(t, "1", "{}")
	s.openWith(t, "/deliveries", 1, `//td//button[.="Retry now"]`)

	s.status.Store(http.StatusConflict)
	release := s.holdRequests()
	s.pressForResult(t, inList("Retry now"))
	require.Contains(t, s.text(t), "returns if it fails again")
	release()

	awaitText(t, tab, "409")
	checkLayout(t, tab, "deliveries-failed-again")
}

// holdRequests delays the receiver's responses until release is called.
func (s *service) holdRequests() (release func()) {
	s.responding.Lock()
	return s.responding.Unlock
}

func TestRefreshKeepsAPayloadScrolled(t *testing.T) {
	tab := openTab(t, startBrowser(t), exampleDesktopWidth, true)
	s := newService(t, tab)
	lines, err := json.Marshal(slices.Repeat([]int{1}, 300))
	require.NoError(t, err)
	s.insert(t, "1", string(lines))
	s.openWith(t, "/find?q=order/1", 1, `//h2[.="Payload"]`)

	const payload = `document.querySelector("details.card pre")`
	resultOf(t, tab, chromedp.Evaluate[int](payload+`.isOld = true; `+payload+`.scrollTop = 500`))
	require.Eventually(t, func() bool {
		return !resultOf(t, tab, chromedp.Evaluate[bool](payload+`.isOld === true`))
	}, stepTimeout, 100*time.Millisecond)

	require.Equal(t, 500, resultOf(t, tab, chromedp.Evaluate[int](payload+`.scrollTop`)))
}

func TestSearchForANumber(t *testing.T) {
	tab := openTab(t, startBrowser(t), 390, true)
	s := newShop(t, ops.Options{})
	s.append("12", "green tea")
	s.append("13", "for customer 12")

	do(t, tab, chromedp.Navigate(s.url+"/find?q=12"))

	awaitText(t, tab, "order/12")
	awaitText(t, tab, "order/13")
	checkLayout(t, tab, "find-number")
}

func TestBackAfterAnAction(t *testing.T) {
	tab := openTab(t, startBrowser(t), 390, true)
	session := &operatorSession{newShop(t, ops.Options{}), tab, mouse}
	session.open(t, "/event/"+session.append("1", "bad")[0])
	session.pressAndConfirm(t, button("Give up…"), "Give up", "reason", "sold out")

	resultOf(t, tab, chromedp.Evaluate[bool](`setTimeout(() => history.back()) > 0`))

	// The browser either loads the confirmation page again, or has kept it.
	require.Eventually(t, func() bool {
		title, err := chromedp.Run(tab, chromedp.Evaluate[string](`location.pathname.endsWith('/act') ? document.title : ''`))
		return err == nil && (strings.HasPrefix(title, "Nothing to do") || strings.HasPrefix(title, "Give up 1 event?"))
	}, stepTimeout, 50*time.Millisecond)
	checkLayout(t, tab, "back-after-action")
}

func TestPausedScheduleFitsAPhone(t *testing.T) {
	tab := openTab(t, startBrowser(t), 390, true)
	s := newServiceWith(t, tab, `schedules:
  nightly_report_for_the_accounting_department:
    cron: '@every 1s'
    command: 'seq 1 60; echo "the report cannot be written to the shared folder of the accounting department"; exit 3'
`)
	s.open(t, "")
	awaitText(t, tab, "exit status 3")
	checkLayout(t, tab, "schedule-failed-phone")

	s.open(t, "/target/nightly_report_for_the_accounting_department")
	s.pressAndConfirm(t, button("Pause…"), "Pause")
	s.open(t, "")

	awaitText(t, tab, "when resumed")
	checkLayout(t, tab, "schedule-paused-phone")
}
