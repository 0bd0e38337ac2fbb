package subscription

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file models an operator, who reads the printed advice, and can look at the source.

var (
	advisedSince = regexp.MustCompile(`published since (\S+Z),`)
	advisedDays  = regexp.MustCompile(`raised to (\d+) day`)
)

func timeOfHour(hour int) time.Time { return time.Unix(int64(hour)*3600, 0) }

func (h *history) now() time.Time { return timeOfHour(h.source.now) }

func (h *history) status() Status {
	return row{cursor: h.subscriber.reading.cursor, link: h.subscriber.link}.status(nil)
}

// followAdvice ends a stop, with a rebuild if the advice allows one.
func (h *history) followAdvice() {
	s, subscriber := &h.source, h.subscriber
	if subscriber.reading.Stop.State == OtherLog {
		subscriber.isWarned = true // by the command
		h.acceptStop()
		return
	}

	advice := h.status().gapAdvice("accept", h.now())
	if hours, isAdvised := h.advisedAge(advice); isAdvised {
		kind := healedStop
		passed := s.stream[:h.firstUnread()-s.firstSeq()]
		if slices.ContainsFunc(passed, func(m modelMessage) bool { return subscriber.fates[m.id] == "" }) {
			kind = sameSequenceStop
		}

		usualAge := s.maxAge
		s.maxAge, s.maxMessages = max(s.maxAge, hours), unlimited
		s.rebuild()
		s.drain()
		s.maxAge = usualAge

		h.read(unlimited, false)
		if subscriber.reading.Stop == (stop{}) {
			h.findings[kind] = true
			return
		}
	}

	subscriber.isWarned = subscriber.isWarned || strings.Contains(advice, "earlier history may arrive")
	h.acceptStop()
}

// advisedAge checks the conditions that the advice puts on a rebuild, and returns the age that it names.
func (h *history) advisedAge(advice string) (hours int, isAdvised bool) {
	s := &h.source
	since, hours := timeOfHour(h.subscribedAt), s.now-h.subscribedAt
	if match := advisedSince.FindStringSubmatch(advice); match != nil {
		since, _ = time.Parse(time.RFC3339, match[1])
		days, _ := strconv.Atoi(advisedDays.FindStringSubmatch(advice)[1])
		hours = 24 * days
	}

	isStreamWhole := s.at(h.subscriber.reading.Seq) != nil
	if strings.HasPrefix(advice, "if the source was restored or rolled back") && h.wasSetBack && isStreamWhole {
		return 0, false
	}
	isPruned := func(e modelEvent) bool { return e.isPruned && !timeOfHour(e.publishedAt).Before(since) }
	return hours, !slices.ContainsFunc(s.events, isPruned)
}
