// Shop places orders through the outbox, and packs each of them once.
//
// Usage: shop place ID CUSTOMER | shop pack
// DATABASE is a PostgreSQL URL, and BROKER an AMQP URI.
package main

import (
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"errors"
	"log"
	"os"
	"time"

	_ "github.com/lib/pq"
	amqp "github.com/rabbitmq/amqp091-go"
)

type order struct {
	ID string `json:"id"`
}

func inTransaction(database *sql.DB, work func(*sql.Tx) error) error {
	transaction, err := database.Begin()
	if err != nil {
		return err
	}
	if err := work(transaction); err != nil {
		return errors.Join(err, transaction.Rollback())
	}
	return transaction.Commit()
}

// place stores an order and its message: both or neither.
func place(transaction *sql.Tx, id, customer string) error {
	// Strings and integers always have a JSON form.
	body, _ := json.Marshal(order{id})
	properties, _ := json.Marshal(map[string]any{
		"message_id": id, "timestamp": time.Now().Unix(), "content_type": "application/json",
	})
	if _, err := transaction.Exec("insert into orders (id) values ($1)", id); err != nil {
		return err
	}
	_, err := transaction.Exec(`
		insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt)
		values ('shop', '', 'orders', $1, $2, $3, 0)`, customer, string(properties), body)
	return err
}

func packOnce(transaction *sql.Tx, message amqp.Delivery) error {
	fingerprint := sha256.Sum256(message.Body)
	recorded, err := transaction.Exec(`
		insert into warren_inbox (consumer, message_id, fingerprint, received)
		values ('packing', nullif($1, ''), $2, $3) on conflict do nothing`, message.MessageId, fingerprint[:], time.Now().UnixMilli())
	if err != nil {
		return err
	}
	// A duplicate inserts no row.
	if rows, err := recorded.RowsAffected(); err != nil || rows == 0 {
		return err
	}
	var placed order
	if err := json.Unmarshal(message.Body, &placed); err != nil {
		return err
	}
	_, err = transaction.Exec("insert into packed (id) values ($1)", placed.ID)
	return err
}

// pack consumes until an error ends the process. The broker then delivers the open message again.
func pack(database *sql.DB) error {
	connection, err := amqp.Dial(os.Getenv("BROKER"))
	if err != nil {
		return err
	}
	channel, err := connection.Channel()
	if err != nil {
		return err
	}
	if err := channel.Qos(100, 0, false); err != nil {
		return err
	}
	messages, err := channel.Consume("orders", "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	for message := range messages {
		if err := inTransaction(database, func(it *sql.Tx) error { return packOnce(it, message) }); err != nil {
			return err
		}
		if err := message.Ack(false); err != nil {
			return err
		}
	}
	return errors.New("the connection to the broker has ended")
}

func main() {
	database, err := sql.Open("postgres", os.Getenv("DATABASE"))
	switch {
	case err != nil:
	case len(os.Args) == 4 && os.Args[1] == "place":
		err = inTransaction(database, func(it *sql.Tx) error { return place(it, os.Args[2], os.Args[3]) })
	case len(os.Args) == 2 && os.Args[1] == "pack":
		err = pack(database)
	default:
		err = errors.New("usage: shop place ID CUSTOMER | shop pack")
	}
	if err != nil {
		log.Fatal(err)
	}
}
