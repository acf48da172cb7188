//! Compares answers of the masters' state machine with those of the model.

use mooseng_core::pb;
use mooseng_proptests::Stat;

/// The attributes that an answer must contain.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Expect {
    /// Exactly these.
    Is(Stat),
    /// Those of the inode with this number, which has just lost its last name and has no pin. Only
    /// `nlink` is compared, which must be 0.
    Gone(u64),
}

/// The right answer to an operation. Attributes that are `None` must be missing in the answer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Expected {
    /// Errno; 0 for success.
    pub errno: i32,
    /// The inode.
    pub attr: Option<Expect>,
    /// The inode's directory.
    pub parent: Option<Expect>,
    /// For renames: the target directory.
    pub new_parent: Option<Expect>,
    /// The inode that lost a name.
    pub victim: Option<Expect>,
}

/// Fails unless the answer is the right one.
pub fn agree(expected: &Expected, result: &pb::OpResult) -> Result<(), String> {
    if result.errno != expected.errno {
        return Err(format!("answered errno {}, expected {expected:?}", result.errno));
    }
    let pairs = [
        ("inode", &expected.attr, &result.attr),
        ("directory", &expected.parent, &result.parent),
        ("target directory", &expected.new_parent, &result.new_parent),
        ("victim", &expected.victim, &result.victim),
    ];
    for (what, expected, attr) in pairs {
        let right = match (expected, attr) {
            (None, None) => true,
            (Some(Expect::Is(stat)), Some(attr)) => Stat::of(attr.inode, attr) == *stat,
            (Some(Expect::Gone(ino)), Some(attr)) => attr.inode == *ino && attr.nlink == 0,
            _ => false,
        };
        if !right {
            return Err(format!("{what}: answered {attr:?}, expected {expected:?}"));
        }
    }
    Ok(())
}
