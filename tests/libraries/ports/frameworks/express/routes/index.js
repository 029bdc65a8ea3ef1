const express = require('express');
const session = require('express-session');
const multer = require('multer');

const HEADING = '<!doctype html><h1>Edition one</h1>';
const router = express.Router();

router.use(session({ secret: 'trial', resave: false, saveUninitialized: false }));

router.get('/', (req, res) => {
  if (!req.session.user) return res.redirect('/login');
  res.send(`${HEADING}<p>Hello, ${req.session.user}. ${req.session.saved ?? ''}
    <form method="post" enctype="multipart/form-data"><input name="text"> <input name="file" type="file"> <button>Save</button></form>
    <form method="post" action="/logout"><button>Log out</button></form>`);
});

router.post('/', multer().single('file'), (req, res) => {
  req.session.saved = `${req.body.text}: ${req.file.size} bytes`;
  res.redirect(req.get('Referrer'));
});

router.get('/login', (req, res) => {
  res.send(`${HEADING}<form method="post"><input name="username"> <input name="password" type="password"> <button>Log in</button></form>`);
});

router.post('/login', (req, res) => {
  req.session.user = req.body.username;
  res.redirect(`${req.protocol}://${req.get('Host')}/`);
});

router.post('/logout', (req, res) => req.session.destroy(() => res.clearCookie('connect.sid').redirect('/')));

module.exports = router;
