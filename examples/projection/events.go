package main

import (
	"math"
	"time"

	"outlog/event"
	"outlog/outbox"
)

// soldInEuros is the first payload of the event Sold. Sums of its amounts had rounding errors.
type soldInEuros struct {
	CustomerID string    `json:"customer_id"`
	Euros      float64   `json:"euros"`
	At         time.Time `json:"at"`
}

// Sold is today's payload of the event of that name.
type Sold struct {
	CustomerID string    `json:"customer_id"`
	Cents      int64     `json:"cents"`
	At         time.Time `json:"at"`
}

// The log keeps the events of version 1 as they are, and each rebuild of the model reads them again. The
// routes of soldV2 convert them, so the handlers know only cents.
var (
	soldV1 = event.Define[soldInEuros]("sale", "Sold")
	soldV2 = event.Upgrade(soldV1, 2, func(old soldInEuros) (Sold, error) {
		return Sold{CustomerID: old.CustomerID, Cents: int64(math.Round(100 * old.Euros)), At: old.At}, nil
	})
)

// eventOfFirstRelease returns the event that the program appended before the upgrade.
func eventOfFirstRelease(id string, s Sold) outbox.Event {
	return soldV1.Event(id, soldInEuros{CustomerID: s.CustomerID, Euros: float64(s.Cents) / 100, At: s.At})
}
