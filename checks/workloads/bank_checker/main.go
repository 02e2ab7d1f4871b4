// Asks Porcupine whether one serial order, which respects real time, explains a history of checks/workloads/bank.py.
//
// It reads the history as JSON from stdin, and prints Ok, Illegal, or Unknown if it has run out of time.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const patience = 2 * time.Minute

// A step has seen the balances of some accounts. A transfer has then moved the amount from the first to the second.
type step struct {
	Began    int64 `json:"began_ns"`
	Ended    int64 `json:"ended_ns"`
	Accounts []int
	Seen     []int
	Amount   int

	Overwrites bool // it has read nothing, and has set all accounts to Seen
}

func apply(state, input, _ any) (bool, any) {
	balances, step := state.([]int), input.(step)
	if step.Overwrites {
		return true, step.Seen
	}
	for at, account := range step.Accounts {
		if balances[account] != step.Seen[at] {
			return false, nil
		}
	}
	if step.Amount != 0 {
		balances = slices.Clone(balances)
		balances[step.Accounts[0]] -= step.Amount
		balances[step.Accounts[1]] += step.Amount
	}
	return true, balances
}

func main() {
	var history struct {
		Opening []int
		Steps   []step
	}
	if err := json.NewDecoder(os.Stdin).Decode(&history); err != nil {
		log.Fatal(err)
	}
	bank := porcupine.Model{
		Init:  func() any { return history.Opening },
		Step:  apply,
		Equal: func(one, other any) bool { return slices.Equal(one.([]int), other.([]int)) },
	}
	var operations []porcupine.Operation
	for _, each := range history.Steps {
		operations = append(operations, porcupine.Operation{Input: each, Call: each.Began, Return: each.Ended})
	}
	fmt.Println(porcupine.CheckOperationsTimeout(bank, operations, patience))
}
