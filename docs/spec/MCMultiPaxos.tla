---------------------------- MODULE MCMultiPaxos ----------------------------
(* A finite model for TLC: three named replicas and two commands. *)
EXTENDS MultiPaxos, TLC

CONSTANTS r1, r2, r3

CommandsAreAlike == Permutations(Command)

RankOfThree == (r1 :> 1) @@ (r2 :> 2) @@ (r3 :> 3)
=============================================================================
