import { cookies } from 'next/headers';
import { redirect } from 'next/navigation';

async function logIn(form) {
  'use server';
  (await cookies()).set('user', form.get('username'), { httpOnly: true, sameSite: 'lax' });
  redirect('/');
}

export default function Login() {
  return (
    <form action={logIn}>
      <input name="username" /> <input name="password" type="password" /> <button>Log in</button>
    </form>
  );
}
