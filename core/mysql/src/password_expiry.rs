//! Finds out when the password of kingbus's account expires. An account can read its own policy, but needs a
//! privilege for the date of its password.

use kingbus_base::sql;

use crate::observation::Observation;

const NOTICE_DAYS: u32 = 30;

pub(crate) fn age_query(seen: &Observation) -> Option<String> {
    seen.login.filter(|login| login.lifetime_days > 0)?;
    let age = if seen.is_mariadb() {
        "(UNIX_TIMESTAMP() - JSON_VALUE(Priv, '$.password_last_changed')) DIV 86400 FROM mysql.global_priv"
    } else {
        "TIMESTAMPDIFF(DAY, password_last_changed, NOW()) FROM mysql.user"
    };
    Some(format!(
        "SELECT {age} WHERE CONCAT(User, '@', Host) = CURRENT_USER()"
    ))
}

impl Observation {
    /// Returns the account as SQL.
    pub fn quoted_account(&self) -> String {
        let (user, host) = self
            .account
            .rsplit_once('@')
            .unwrap_or((&self.account, "%"));
        sql::account(user, host)
    }

    /// Describes a password that expires within 30 days, or may do so.
    pub fn password_expiry(&self) -> Option<String> {
        let login = self.login.filter(|login| login.lifetime_days > 0)?;
        let (account, lifetime_days) = (self.quoted_account(), login.lifetime_days);
        if let Some(age_days) = login.age_days {
            let left_days = lifetime_days.saturating_sub(age_days);
            return (left_days <= NOTICE_DAYS)
                .then(|| format!("The password of {account} expires within {left_days} day(s)."));
        }
        let mut text = format!(
            "The password of {account} expires {lifetime_days} days after it was set, and kingbus cannot \
             read that date."
        );
        if !self.is_mariadb() {
            text += &format!(
                " To allow that, run `GRANT SELECT (User, Host, password_last_changed) ON mysql.user TO \
                 {account}`."
            );
        }
        Some(text)
    }
}

#[test]
fn expiry_is_reported_thirty_days_ahead_or_if_its_date_is_unknown() {
    let is_reported = |(lifetime_days, age_days)| {
        let login = crate::Login {
            is_native: false,
            lifetime_days,
            age_days,
        };
        let seen = Observation {
            login: Some(login),
            ..Observation::default()
        };
        seen.password_expiry().is_some()
    };
    let cases = [
        (0, None),
        (90, Some(59)),
        (90, Some(60)),
        (90, Some(95)),
        (90, None),
    ];
    assert_eq!(cases.map(is_reported), [false, false, true, true, true]);
}
