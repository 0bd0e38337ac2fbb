package outbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"outlog/internal/base/shape"
	"outlog/store"
)

// An event from before this start may come from another release, which wrote the same fact with other fields or
// headers. This file finds such an event for a new one that equals no earlier event. derive_compare.go has the rules.

// eventForm is how the current release writes an event.
type eventForm struct {
	goType      reflect.Type // nil for bytes
	version     int
	contentType string
	registry    *Registry
}

// earlierContent stands for the equal events from before this start, prepared for one eventForm.
type earlierContent struct {
	receipts []*appendReceipt // without those that are known to be repeated
	event    decodedEvent
	change   shapeChange
	places   map[string]bool // See valueIndex.

	// hasOtherWriter is true if the current Go type was in use before this event's, which has another name. A program
	// may append both, for different facts.
	hasOtherWriter bool
}

// earlierRelease has the events of one aggregate and type from before this start, prepared for one eventForm.
type earlierRelease struct {
	index        valueIndex
	byHash       map[int64]*earlierContent
	incomparable []*appendReceipt // Any new event may stand for one of these.
	loadedCount  int              // of similarEvents.earlier
}

// findAcrossReleases is findRepeat for an event that equals no earlier one. It refuses the event if it may be a
// repeat, but need not be.
func (h *appendHistory) findAcrossReleases(
	ctx context.Context, tx Execer, event *preparedEvent, record *Record, incoming *appendReceipt,
) (*appendReceipt, error) {
	similar := h.byKind[incoming.eventKind]
	if similar == nil {
		return nil, nil
	}
	release, err := h.loadRelease(ctx, tx, similar, event)
	if err != nil {
		return nil, fmt.Errorf("read the events of an earlier release: %w", err)
	}
	if len(release.byHash) == 0 {
		return nil, h.checkAllRepeated(ctx, tx, &release.incomparable)
	}

	current := decodeEvent(record)
	current.shape = event.shape()
	doubts := []*[]*appendReceipt{&release.incomparable}
	for _, content := range release.index.candidates(current) {
		switch content.compare(current, incoming) {
		case otherFact:
			continue
		case sameFact:
			repeat, err := h.claimContent(ctx, tx, content, event, record, incoming)
			if err != nil {
				return nil, err
			}
			if repeat != nil {
				return repeat, nil
			}
		}
		doubts = append(doubts, &content.receipts)
	}

	for _, receipts := range doubts {
		if err := h.checkAllRepeated(ctx, tx, receipts); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

func (c *earlierContent) compare(current decodedEvent, incoming *appendReceipt) likeness {
	// findRepeat has already decided on an equal event.
	if len(c.receipts) == 0 || c.receipts[0].ContentHash == incoming.ContentHash {
		return otherFact
	}

	likeness := compareEvents(c.event, current, c.change)
	if likeness == sameFact && c.hasOtherWriter {
		return unclear
	}
	return likeness
}

// claimContent claims and returns the first event of a content that can stand for a new event, or nil.
func (h *appendHistory) claimContent(
	ctx context.Context, tx Execer, content *earlierContent, event *preparedEvent, record *Record, incoming *appendReceipt,
) (*appendReceipt, error) {
	for len(content.receipts) > 0 {
		earlier := content.receipts[0]
		call, err := h.receipts.lastCall(ctx, tx, earlier.ID)
		if err != nil {
			return nil, err
		}

		if call != h.call {
			if earlier.UpcastHash != 0 && earlier.UpcastHash != incoming.ContentHash {
				return nil, nil // An earlier call has repeated it with another content, so the new event is unclear.
			}
			entryOf(h.byContent, incoming.ContentHash).addEarlier(earlier)
			repeat, err := h.findRepeat(ctx, tx, &event.Event, incoming, record.CreatedAt)
			if err != nil {
				return nil, err
			}
			if repeat != nil {
				return repeat, nil
			}
		}
		content.receipts = content.receipts[1:]
	}
	return nil, nil
}

// checkAllRepeated refuses a new event unless each of the receipts is repeated by this call, or superseded. It removes
// those that are.
func (h *appendHistory) checkAllRepeated(ctx context.Context, tx Execer, receipts *[]*appendReceipt) error {
	const query = `
		SELECT 1 FROM outlog_receipts o
		WHERE ` + sqlIsInSet + ` AND event_id = ?3 AND call <> ?4 AND superseded_by IS NULL`

	for len(*receipts) > 0 {
		earlier := (*receipts)[0]
		row := tx.QueryRowContext(ctx, query, h.input.EventID, h.receipts.ids.Consumer, earlier.ID, h.call)
		isOpen, err := store.Found(row, new(int))
		if err != nil {
			return err
		}
		if isOpen {
			return &changedEventError{eventType: earlier.Type, earlierID: earlier.ID, mayBeOtherForm: true}
		}
		*receipts = (*receipts)[1:]
	}
	return nil
}

// loadRelease prepares the similar events from before this start for the form of a new event. It reads each only once.
func (h *appendHistory) loadRelease(ctx context.Context, tx Execer, similar *similarEvents, event *preparedEvent) (*earlierRelease, error) {
	form := eventForm{event.goType, event.SchemaVersion, event.ContentType, event.Registry}
	release := similar.releases[form]
	if release == nil {
		release = &earlierRelease{index: newValueIndex(), byHash: map[int64]*earlierContent{}}
		if similar.releases == nil {
			similar.releases = map[eventForm]*earlierRelease{}
		}
		similar.releases[form] = release
	}

	for _, earlier := range similar.earlier[release.loadedCount:] {
		if earlier.Position <= h.log.recorder.headAtStart {
			if err := h.addToRelease(ctx, tx, release, earlier, event); err != nil {
				return nil, err
			}
		}
		release.loadedCount++
	}
	return release, nil
}

func (h *appendHistory) addToRelease(
	ctx context.Context, tx Execer, release *earlierRelease, earlier *appendReceipt, event *preparedEvent,
) error {
	rows := h.log.shapesAtStart.rows[payloadKind{event.schemaKey(), earlier.SchemaVersion}]
	stored, err := scanRecord(tx.QueryRowContext(ctx, sqlSelectKnown+` WHERE event_id = ?`, earlier.ID))
	if errors.Is(err, sql.ErrNoRows) {
		// Only the fields of a pruned event are known. checkNotChanged covers its version.
		if row, isKnown := writerOf(rows, earlier.Position, nil); isKnown && !reflect.DeepEqual(row.shape(), event.shape()) {
			release.incomparable = append(release.incomparable, earlier)
		}
		return nil
	}
	if err != nil {
		return err
	}

	converted := stored
	if stored.SchemaVersion < event.SchemaVersion {
		if converted, err = h.log.versions.asAppendedNow(&stored, &event.Event); err != nil {
			return err
		}
	}
	isReadable := converted.SchemaVersion == event.SchemaVersion || stored.onlyAddsTo(event.SchemaVersion)
	if !isReadable || stored.ContentType != event.ContentType {
		release.incomparable = append(release.incomparable, earlier)
	}

	content := release.byHash[earlier.ContentHash]
	if content == nil {
		content = newEarlierContent(&stored, &converted, earlier.Position, rows, event)
		release.byHash[earlier.ContentHash] = content
		release.index.add(content)
	}
	content.receipts = append(content.receipts, earlier)
	return nil
}

// newEarlierContent prepares an event for comparisons with current. position is that of its receipt, and rows are
// those of its version.
func newEarlierContent(stored, converted *Record, position int64, rows []shapeRow, current *preparedEvent) *earlierContent {
	content := &earlierContent{event: decodeEvent(stored)}
	if writer, isKnown := writerOf(rows, position, content.event.payload); isKnown {
		content.event.shape = writer.shape()

		currentName := shape.TypeName(current.goType)
		content.hasOtherWriter = writer.goType != currentName && slices.ContainsFunc(rows, func(row shapeRow) bool {
			return stored.SchemaVersion == current.SchemaVersion && row.goType == currentName && row.firstAfter < position
		})
	}

	if converted.SchemaVersion == stored.SchemaVersion {
		content.change = changeBetween(content.event, nil, current.shape())
		return content
	}
	upcast := decodeEvent(converted)
	content.change = changeBetween(content.event, &upcast, current.shape())
	content.event.payload = upcast.payload
	return content
}

// writerOf returns the row that was the last to begin or resume before a position, among those that fit a payload.
func writerOf(rows []shapeRow, position int64, payload any) (writer shapeRow, isKnown bool) {
	var latest int64
	for _, row := range rows {
		began := row.firstAfter
		if row.resumedAfter < position {
			began = row.resumedAfter
		}
		if began < position && began >= latest && row.shape().Fits(payload) {
			writer, latest, isKnown = row, began, true
		}
	}
	return writer, isKnown
}
