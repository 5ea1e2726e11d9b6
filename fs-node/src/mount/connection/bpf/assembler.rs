//! Encodes the few BPF instructions that our programs need, so that the build needs no BPF compiler. RFC 9669 defines
//! the encoding.
//!
//! Each program is a series of conditions, followed by an action. So the only jump is `stop_if`, which makes the
//! program return 0.

use std::io;
use std::os::fd::OwnedFd;

use super::system_call::{self, Hook, Map};

/// A call of a helper function returns its result in `R0`, and preserves only `R6`, `R7` and `Stack`.
#[derive(Clone, Copy)]
pub(super) enum Register {
    R0 = 0,
    /// When the program starts, the address of the hook's arguments, which have eight bytes each.
    R1 = 1,
    R2 = 2,
    R3 = 3,
    R4 = 4,
    R6 = 6,
    R7 = 7,
    /// The address of the stack's end. A *slot* is a negative offset from this address.
    Stack = 10,
}

#[derive(Clone, Copy)]
pub(super) enum Width {
    U16 = 0x08,
    U32 = 0x00,
    U64 = 0x18,
}

#[derive(Clone, Copy)]
pub(super) enum Operation {
    Add = 0x00,
    And = 0x50,
    ShiftLeft = 0x60,
    ShiftRight = 0x70,
    Set = 0xb0,
}

/// The comparisons are unsigned.
#[derive(Clone, Copy)]
pub(super) enum Condition {
    Equal = 0x10,
    AtLeast = 0x30,
    NotEqual = 0x50,
    AtMost = 0xb0,
}

/// The second operand of an operation or a comparison.
#[derive(Clone, Copy)]
pub(super) enum Operand {
    Number(i32),
    Register(Register),
}

impl From<i32> for Operand {
    fn from(number: i32) -> Self {
        Self::Number(number)
    }
}

impl From<Register> for Operand {
    fn from(register: Register) -> Self {
        Self::Register(register)
    }
}

const LOAD: u8 = 0x61;
const STORE: u8 = 0x63;
const ARITHMETIC: u8 = 0x07;
const JUMP: u8 = 0x05;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
/// Loads a 64-bit constant, and takes two instructions. With the source 1, the constant is a map's descriptor.
const LOAD_WIDE: u8 = 0x18;
/// Makes the second operand a register.
const FROM_REGISTER: u8 = 0x08;

const MAP_LOOKUP_ELEM: i32 = 1;
const MAP_UPDATE_ELEM: i32 = 2;
const MAP_DELETE_ELEM: i32 = 3;
const GET_CURRENT_PID_TGID: i32 = 14;

#[derive(Default)]
pub(super) struct Program {
    instructions: Vec<[u8; 8]>,
    /// The positions of the jumps, whose distances are known only at the end.
    stops: Vec<usize>,
}

impl Program {
    fn push(&mut self, code: u8, [target, source]: [u8; 2], offset: i16, number: i32) {
        let registers = match cfg!(target_endian = "little") {
            true => source << 4 | target,
            false => target << 4 | source,
        };
        let ([a, b], [c, d, e, f]) = (offset.to_ne_bytes(), number.to_ne_bytes());
        self.instructions.push([code, registers, a, b, c, d, e, f]);
    }

    fn push_binary(&mut self, code: u8, target: Register, operand: Operand) {
        match operand {
            Operand::Number(number) => self.push(code, [target as u8, 0], 0, number),
            Operand::Register(source) => {
                self.push(code | FROM_REGISTER, [target as u8, source as u8], 0, 0);
            }
        }
    }

    /// Loads `target` from the address `base + offset`. The kernel reads 0 from an invalid address of its own structures.
    pub(super) fn load(&mut self, target: Register, width: Width, base: Register, offset: i16) {
        self.push(LOAD | width as u8, [target as u8, base as u8], offset, 0);
    }

    pub(super) fn store(&mut self, slot: i16, source: Register) {
        let registers = [Register::Stack as u8, source as u8];
        self.push(STORE | Width::U64 as u8, registers, slot, 0);
    }

    pub(super) fn compute(&mut self, target: Register, how: Operation, with: impl Into<Operand>) {
        self.push_binary(ARITHMETIC | how as u8, target, with.into());
    }

    pub(super) fn stop_if(&mut self, left: Register, is: Condition, right: impl Into<Operand>) {
        self.stops.push(self.instructions.len());
        self.push_binary(JUMP | is as u8, left, right.into());
    }

    /// Sets `R0` to the address of the value for the key in the slot `key`, or to 0 if there is none.
    pub(super) fn look_up<const K: usize, const V: usize>(&mut self, map: &Map<K, V>, key: i16) {
        self.call_on_map(MAP_LOOKUP_ELEM, map, key);
    }

    pub(super) fn insert<const K: usize, const V: usize>(
        &mut self,
        map: &Map<K, V>,
        key: i16,
        value: i16,
    ) {
        self.point_to(Register::R3, value);
        self.compute(Register::R4, Operation::Set, 0);
        self.call_on_map(MAP_UPDATE_ELEM, map, key);
    }

    pub(super) fn remove<const K: usize, const V: usize>(&mut self, map: &Map<K, V>, key: i16) {
        self.call_on_map(MAP_DELETE_ELEM, map, key);
    }

    /// Sets the upper half of `R0` to the id of the current process, and the lower half to the id of its thread. Both
    /// are those of the initial PID namespace.
    pub(super) fn get_current_ids(&mut self) {
        self.push(CALL, [0, 0], 0, GET_CURRENT_PID_TGID);
    }

    fn call_on_map<const K: usize, const V: usize>(&mut self, id: i32, map: &Map<K, V>, key: i16) {
        self.push(LOAD_WIDE, [Register::R1 as u8, 1], 0, map.descriptor());
        self.push(0, [0, 0], 0, 0);
        self.point_to(Register::R2, key);
        self.push(CALL, [0, 0], 0, id);
    }

    fn point_to(&mut self, target: Register, slot: i16) {
        self.compute(target, Operation::Set, Register::Stack);
        self.compute(target, Operation::Add, i32::from(slot));
    }

    pub(super) fn exit(&mut self, result: i32) {
        self.compute(Register::R0, Operation::Set, result);
        self.push(EXIT, [0, 0], 0, 0);
    }

    /// Ends the program with the result 0, and attaches it until the returned descriptor is closed.
    pub(super) fn attach(mut self, name: &str, hook: Hook) -> io::Result<OwnedFd> {
        let end = self.instructions.len();
        for &at in &self.stops {
            let distance = (end - at - 1) as i16;
            self.instructions[at][2..4].copy_from_slice(&distance.to_ne_bytes());
        }
        self.exit(0);
        system_call::attach(name, hook, &self.instructions)
    }
}
